package vipd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/pprof"
	"os"
	"strings"
	"time"

	"headgate/internal/statefile"
	"headgate/sync/api/audit"
	"headgate/sync/api/vipclient"
	"headgate/sync/backend/noderoutes"
	"headgate/sync/host/socket"
	"headgate/sync/stream/forwarding"
	"headgate/vip/election"
	"headgate/vip/speaker"
)

// ErrRunning reports that another VIP process holds the runtime directory.
var ErrRunning = errors.New("another VIP process runs on this runtime directory")

// openSocket creates the folder, whose mode protects the socket, takes the lock and listens.
func openSocket(ctx context.Context, p vipclient.Paths) (*socket.Socket, error) {
	if err := os.MkdirAll(p.Dir, 0o750); err != nil {
		return nil, fmt.Errorf("runtimeDir: %w: write the path of a folder that this user may make and write", err)
	}
	s, err := socket.Open(ctx, p.Socket, p.Lock)
	if err != nil {
		return nil, running(p, err)
	}
	return s, nil
}

// claim takes the lock. The error wraps ErrRunning, or fs.ErrNotExist when there is no folder.
func claim(p vipclient.Paths) (*os.File, error) {
	lock, err := socket.Claim(p.Lock)
	if err != nil {
		return nil, running(p, err)
	}
	return lock, nil
}

// running adds the holder of the lock to an error about it.
func running(p vipclient.Paths, err error) error {
	if held := (*socket.HeldError)(nil); errors.As(err, &held) {
		return fmt.Errorf("%w: PID %s holds %s: stop it first, or give this one a runtimeDir of its own", ErrRunning, held.PID, p.Dir)
	}
	return fmt.Errorf("the VIP's socket: %w", err)
}

func (p *Process) serveSocket(ctx context.Context) error {
	return p.socket.Serve(ctx, p.handler())
}

// handler answers the commands. Whoever can open the socket may give them.
func (p *Process) handler() http.Handler {
	mux := http.NewServeMux()
	trail := audit.New(p.log, nil)
	mux.HandleFunc("GET /v1/status", func(w http.ResponseWriter, _ *http.Request) {
		p.rest.take() // with a thousand addresses, each of the two steps takes milliseconds
		status := p.status()
		p.rest.take()
		socket.WriteJSON(w, http.StatusOK, status)
	})
	mux.Handle("POST /v1/move", trail.Handler("moveVIP", p.command(p.move)))
	mux.Handle("POST /v1/release", trail.Handler("releaseVIP", p.command(p.release)))
	mux.Handle("POST /v1/drain", trail.Handler("drain", p.command(p.drain)))
	mux.Handle("POST /v1/undrain", trail.Handler("undrain", p.command(p.undrain)))
	mux.HandleFunc("POST /v1/start-over", p.serveStartOver)
	mux.HandleFunc("POST "+vipclient.HolderPath, p.serveHolder)
	mux.HandleFunc("POST "+vipclient.TrialPath, p.serveTrial)
	mux.Handle(noderoutes.Path, p.routes)
	if p.services != nil {
		mux.Handle(forwarding.Path, p.services.server)
	}
	mux.HandleFunc("GET /debug/pprof/", pprof.Index)
	mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	if p.LogLevel != nil {
		mux.Handle("/v1/log-level", trail.Handler("setLogLevel", p.LogLevel))
	}
	if p.gossip != nil {
		mux.Handle("/v1/gossip", p.gossip.Handler())
		mux.Handle("/v1/gossip/", p.gossip.Handler())
	}
	return mux
}

// maxOrderBytes bounds an Order.
const maxOrderBytes = 4096

func (p *Process) command(do func(context.Context, vipclient.Order) (string, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if p.speaker == nil {
			socket.WriteJSON(w, http.StatusConflict, vipclient.Done{Error: "the VIP process was started without a VIP: configure one, then restart headgate-vip"})
			return
		}
		var order vipclient.Order
		if err := json.NewDecoder(io.LimitReader(r.Body, maxOrderBytes)).Decode(&order); err != nil {
			socket.WriteJSON(w, http.StatusBadRequest, vipclient.Done{Error: "the body is not a valid command: " + err.Error()})
			return
		}
		// A command that was interrupted is finished anyway.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), vipclient.MoveTimeout)
		defer cancel()
		message, err := do(ctx, order)
		if err != nil {
			socket.WriteJSON(w, http.StatusConflict, vipclient.Done{Error: err.Error()})
			return
		}
		socket.WriteJSON(w, http.StatusOK, vipclient.Done{Message: message})
	}
}

func (p *Process) move(ctx context.Context, o vipclient.Order) (string, error) {
	if err := p.speaker.Move(ctx, o.VIP, election.Host(o.Host)); err != nil {
		return "", err
	}
	owned := func(s vipclient.Status) bool {
		v := findVIP(s, o.VIP)
		return v != nil && string(v.Owner) == o.Host
	}
	if !p.await(ctx, owned) {
		return "", fmt.Errorf("%s did not take %s over within %s: 'headgate vip status' there may say why", o.Host, o.VIP, vipclient.MoveTimeout)
	}
	return fmt.Sprintf("%s is at %s", o.VIP, o.Host), nil
}

// findVIP finds a VIP by its name or one of its addresses.
func findVIP(s vipclient.Status, name string) *speaker.VIPStatus {
	for i, v := range s.VIPs {
		if v.Name == name {
			return &s.VIPs[i]
		}
		for _, a := range v.Addresses {
			if ip, _, _ := strings.Cut(a, "/"); ip == name {
				return &s.VIPs[i]
			}
		}
	}
	return nil
}

func (p *Process) release(ctx context.Context, o vipclient.Order) (string, error) {
	if err := p.speaker.Release(ctx, o.VIP); err != nil {
		return "", err
	}
	if !p.await(ctx, func(s vipclient.Status) bool { v := findVIP(s, o.VIP); return v != nil && string(v.Owner) != p.host }) {
		return "", fmt.Errorf("%s is still here after %s", o.VIP, vipclient.MoveTimeout)
	}
	v := findVIP(p.status(), o.VIP)
	if v.Owner == "" {
		return o.VIP + " is released; no other host can serve it", nil
	}
	return fmt.Sprintf("%s is released; it is at %s", o.VIP, v.Owner), nil
}

func (p *Process) drain(ctx context.Context, _ vipclient.Order) (string, error) {
	if err := os.WriteFile(p.paths.Drained, nil, 0o640); err != nil { //nolint:gosec // it says nothing
		return "", fmt.Errorf("note that the host is drained: %w", err)
	}
	if err := p.speaker.Drain(ctx); err != nil {
		return "", err
	}
	if p.await(ctx, func(s vipclient.Status) bool { return len(ownedVIPs(s)) == 0 || s.Draining && s.Lasting }) {
		if owned := ownedVIPs(p.status()); len(owned) > 0 {
			return fmt.Sprintf("drained, but no other host can serve %s: it stays here until one can", strings.Join(owned, ", ")), nil
		}
		return "drained: this host owns no VIP", nil
	}
	return "", fmt.Errorf("drained, but %s is still here after %s: no other host took it", strings.Join(ownedVIPs(p.status()), ", "), vipclient.MoveTimeout)
}

// ownedVIPs names the VIPs that this host owns.
func ownedVIPs(s vipclient.Status) []string {
	var names []string
	for _, v := range s.VIPs {
		if v.Owner == s.Host {
			names = append(names, v.Name)
		}
	}
	return names
}

func (p *Process) undrain(ctx context.Context, _ vipclient.Order) (string, error) {
	if err := statefile.Remove(p.paths.Drained); err != nil {
		return "", fmt.Errorf("note that the host is not drained: %w", err)
	}
	if err := p.speaker.Undrain(ctx); err != nil {
		return "", err
	}
	return "undrained: this host takes VIPs again", nil
}

// await polls the status until the condition holds. It returns false if ctx ends first.
func (p *Process) await(ctx context.Context, so func(vipclient.Status) bool) bool {
	const look = 10 * time.Millisecond
	ticker := time.NewTicker(look)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return false
		case <-ticker.C:
		}
		if so(p.status()) {
			return true
		}
	}
}
