package dashboard

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/net/netutil"

	"headgate/internal/socket"
)

const (
	retryPeriod = 2 * time.Second
	// maxConnections leaves the daemon its file descriptors, whatever clients do.
	maxConnections = 2048
)

// Listener holds the port of the dashboard, or waits for it. A port in use never stops the daemon.
type Listener struct {
	address string // "" if it is off
	log     *slog.Logger

	mu    sync.Mutex
	bound net.Listener
	why   error // why nothing is bound
}

// Listen tries once to bind address.
func Listen(ctx context.Context, address string, log *slog.Logger) *Listener {
	l := &Listener{address: address, log: log}
	l.bind(ctx)
	return l
}

// Off makes a Listener that never listens.
func Off(why string) *Listener { return &Listener{why: errors.New(why)} }

func (l *Listener) bind(ctx context.Context) net.Listener {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.bound != nil {
		return l.bound
	}
	bound, err := new(net.ListenConfig).Listen(ctx, "tcp", l.address)
	if err != nil {
		l.why = fmt.Errorf("%w: free the port, or write another dashboard.listen and restart the daemon", err)
		return nil
	}
	l.bound = bound
	l.why = nil
	l.log.Info("the dashboard is served: 'headgate dashboard' prints a link", "listen", bound.Addr().String())
	return bound
}

// Address returns where the dashboard is served, or why it is not.
func (l *Listener) Address() (netip.AddrPort, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.bound == nil {
		return netip.AddrPort{}, l.why
	}
	return netip.ParseAddrPort(l.bound.Addr().String())
}

// Serve answers with h from when the port is free until ctx ends.
func (l *Listener) Serve(ctx context.Context, h http.Handler) {
	for l.address != "" && ctx.Err() == nil {
		if bound := l.bind(ctx); bound != nil {
			if err := socket.Serve(ctx, netutil.LimitListener(bound, maxConnections), h); err != nil {
				l.log.Warn("the dashboard's listener failed and is opened again", "err", err)
			}
			l.Close()
		}
		select {
		case <-ctx.Done():
		case <-time.After(retryPeriod):
		}
	}
}

// Close gives the port up.
func (l *Listener) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.bound != nil {
		_ = l.bound.Close() // the server may have closed it
		l.bound = nil
		l.why = net.ErrClosed
	}
}
