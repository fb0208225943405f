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
	"syscall"
	"time"

	"golang.org/x/net/netutil"

	"headgate/internal/socket"
)

const (
	retryPeriod = 2 * time.Second
	// maxConnections keeps clients of the dashboard from using up the daemon's file descriptors.
	maxConnections = 2048
)

// Listener is the dashboard's TCP listener. If the port is in use, it keeps retrying instead of stopping the daemon.
type Listener struct {
	address string // empty if the dashboard is disabled
	log     *slog.Logger

	mu         sync.Mutex
	bound      net.Listener
	unboundErr error
}

// Listen makes a first attempt to bind address. If that fails, Serve retries, and Address reports the error meanwhile.
func Listen(ctx context.Context, address string, log *slog.Logger) *Listener {
	l := &Listener{address: address, log: log}
	l.bind(ctx)
	return l
}

// Disabled returns a Listener that never listens.
func Disabled(reason string) *Listener { return &Listener{unboundErr: errors.New(reason)} }

func (l *Listener) bind(ctx context.Context) net.Listener {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.bound != nil {
		return l.bound
	}
	bound, err := new(net.ListenConfig).Listen(ctx, "tcp", l.address)
	if err != nil {
		l.unboundErr = fmt.Errorf("%w: free the port, or write another dashboard.listen and restart the daemon", err)
		return nil
	}
	l.bound = bound
	l.unboundErr = nil
	l.log.Info("the dashboard is served: 'headgate dashboard' prints a link", "listen", bound.Addr().String())
	return bound
}

func (l *Listener) Address() (netip.AddrPort, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.bound == nil {
		return netip.AddrPort{}, l.unboundErr
	}
	return netip.ParseAddrPort(l.bound.Addr().String())
}

// IsPortTaken reports whether the last attempt to listen failed because another socket has the address.
func (l *Listener) IsPortTaken() bool {
	_, err := l.Address()
	return errors.Is(err, syscall.EADDRINUSE)
}

func (l *Listener) Serve(ctx context.Context, h http.Handler) {
	if l.address == "" {
		return
	}
	for ctx.Err() == nil {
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

func (l *Listener) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.bound != nil {
		_ = l.bound.Close() // the server may have closed it
		l.bound = nil
		l.unboundErr = net.ErrClosed
	}
}
