package vipd

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/pprof"
	"os"

	"headgate/api/audit"
	"headgate/api/vipclient"
	"headgate/internal/realtime"
	"headgate/internal/socket"
	"headgate/sync/backend/noderoutes"
	"headgate/sync/stream/forwarding"
)

// ErrRunning reports that another VIP process holds the runtime directory.
var ErrRunning = errors.New("another VIP process runs on this runtime directory")

// The directory's mode keeps other users away from the socket.
func openSocket(ctx context.Context, paths vipclient.Paths) (*socket.Socket, error) {
	if err := os.MkdirAll(paths.Dir, 0o750); err != nil {
		return nil, fmt.Errorf("runtimeDir: %w: choose a folder that this user can create and write to", err)
	}
	s, err := socket.Open(ctx, paths.Socket, paths.Lock)
	if err != nil {
		return nil, wrapSocketError(paths, err)
	}
	return s, nil
}

// The error wraps ErrRunning if another process holds the lock, or fs.ErrNotExist if the directory is missing.
func lockRuntimeDir(paths vipclient.Paths) (*os.File, error) {
	lock, err := socket.AcquireLock(paths.Lock)
	if err != nil {
		return nil, wrapSocketError(paths, err)
	}
	return lock, nil
}

func wrapSocketError(paths vipclient.Paths, err error) error {
	if held, ok := errors.AsType[*socket.HeldError](err); ok {
		return fmt.Errorf("%w: PID %s holds %s: stop it first, or give this one a runtimeDir of its own", ErrRunning, held.PID, paths.Dir)
	}
	return fmt.Errorf("the VIP's socket: %w", err)
}

func (p *Process) serveSocket(ctx context.Context) error {
	return p.socket.Serve(ctx, p.handler())
}

// The file permissions of the socket are its only access control.
func (p *Process) handler() http.Handler {
	mux := http.NewServeMux()
	auditLog := audit.New(p.log, nil)
	mux.HandleFunc("GET /v1/status", func(w http.ResponseWriter, _ *http.Request) {
		// With a thousand addresses, building the status and encoding it each take milliseconds.
		realtime.Yield()
		status := p.status()
		realtime.Yield()
		socket.WriteJSON(w, http.StatusOK, status)
	})
	mux.Handle("POST /v1/move", auditLog.Handler("moveVIP", p.commandHandler(p.move)))
	mux.Handle("POST /v1/release", auditLog.Handler("releaseVIP", p.commandHandler(p.release)))
	mux.Handle("POST /v1/drain", auditLog.Handler("drain", p.commandHandler(p.drain, p.awaitFitSuccessors)))
	mux.Handle("POST /v1/undrain", auditLog.Handler("undrain", p.commandHandler(p.undrain)))
	mux.HandleFunc("GET "+vipclient.BGPPath, p.serveBGP)
	mux.Handle("POST "+vipclient.BGPPath, p.commandHandler(p.reloadBGP))
	mux.HandleFunc("POST /v1/start-over", p.serveStartOver)
	mux.HandleFunc("POST "+vipclient.HolderPath, p.serveHolder)
	mux.HandleFunc("POST "+vipclient.MessagePath, p.serveMessage)
	mux.HandleFunc("POST "+vipclient.PortCheckPath, p.servePortCheck)
	mux.Handle(noderoutes.Path, p.routes)
	if p.services != nil {
		mux.Handle(forwarding.Path, p.services.Server)
		mux.HandleFunc("PUT "+vipclient.CredentialsPath, p.services.ServeCredentials)
	}
	mux.HandleFunc("GET /debug/pprof/", pprof.Index)
	mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	if p.LogLevel != nil {
		mux.Handle("/v1/log-level", auditLog.Handler("setLogLevel", p.LogLevel))
	}
	if p.members != nil {
		mux.Handle("/v1/gossip", p.members.gossip.Handler())
		mux.Handle("/v1/gossip/", p.members.gossip.Handler())
	}
	return mux
}
