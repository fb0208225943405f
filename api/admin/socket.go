package admin

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/pprof"
	"os"
	"path/filepath"

	"headgate/internal/socket"
)

// ErrRunning reports that another daemon holds the runtime directory.
var ErrRunning = errors.New("another headgate runs on this runtime directory")

// TopicPath plus a topic name is the URL path at which the daemon receives messages from the daemons of other hosts.
// The local VIP process (headgate-vip), which connects the hosts, delivers them.
const TopicPath = "/v1/topic/"

// ProgrammedPath is the URL path at which the VIP process asks, on behalf of another host, whether this host has applied a Gateway.
const ProgrammedPath = "/v1/programmed"

// SocketPath returns the path of the admin socket, the Unix socket on which the daemon serves HTTP to local commands.
func SocketPath(runtimeDir string) string { return filepath.Join(runtimeDir, "admin", "admin.sock") }

// LockPath returns the path of the file that a daemon keeps locked while it runs.
func LockPath(runtimeDir string) string { return lockPath(SocketPath(runtimeDir)) }

// Socket is a daemon's lock on its runtime directory, and its admin socket.
type Socket struct{ socket *socket.Socket }

// Open locks runtimeDir for this process, and listens on <runtimeDir>/admin/admin.sock. Access is controlled by the folder's mode, 0750.
// If another daemon is running, Open returns ErrRunning with that daemon's PID. A daemon that was killed no longer holds the lock.
func Open(ctx context.Context, runtimeDir string) (*Socket, error) {
	path := SocketPath(runtimeDir)
	dir := filepath.Dir(path)
	if err := os.MkdirAll(runtimeDir, 0o755); err != nil { // nginx's workers run as another user and must traverse it
		return nil, fmt.Errorf("runtimeDir: the folder %s cannot be created: %w: choose a folder that this user can create and write to",
			runtimeDir, err)
	}
	if err := os.Mkdir(dir, 0o750); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, fmt.Errorf("make the folder of the admin socket: %w", err)
	}
	if err := os.Chmod(dir, 0o750); err != nil { // The folder may have existed with another mode. Its group may ask for the status.
		return nil, fmt.Errorf("protect the folder of the admin socket: %w", err)
	}
	s, err := socket.Open(ctx, path, lockPath(path))
	var held *socket.HeldError
	switch {
	case errors.As(err, &held):
		return nil, fmt.Errorf("%w: PID %s holds %s; stop it first, or give this one a runtimeDir of its own", ErrRunning, held.PID, runtimeDir)
	case err != nil:
		return nil, fmt.Errorf("the admin socket: %w", err)
	}
	return &Socket{s}, nil
}

func lockPath(socketPath string) string {
	return filepath.Join(filepath.Dir(socketPath), "daemon.lock")
}

// Handlers are the functions behind the admin socket. They must be safe for concurrent use.
type Handlers struct {
	Status func() Status
	// Await is like Status, but first waits until the newest state is applied or the context ends. It may be nil.
	Await func(context.Context) Status
	// Routes maps http.ServeMux patterns to all other handlers.
	Routes map[string]http.Handler
}

// Serve handles requests until ctx ends. It then gives running requests one second to finish, and removes the socket.
func (s *Socket) Serve(ctx context.Context, handlers Handlers) error {
	return s.socket.Serve(ctx, handlers.handler())
}

func (s *Socket) Close() error { return s.socket.Close() }

func (h Handlers) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/status", h.serveStatus)
	mux.HandleFunc("GET /v1/problems", func(w http.ResponseWriter, _ *http.Request) { writeJSON(w, h.Status().Normalized().Problems) })
	for pattern, handler := range h.Routes {
		mux.Handle(pattern, handler)
	}
	mux.HandleFunc("GET /debug/pprof/", pprof.Index)
	mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	mux.HandleFunc("GET /debug/pprof/symbol", pprof.Symbol)
	return mux
}

func writeJSON(w http.ResponseWriter, v any) { socket.WriteJSON(w, http.StatusOK, v) }
