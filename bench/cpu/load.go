package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/bench/figure"
	"headgate/bench/stage"
)

// loadPattern describes how clients load a proxy. A client repeats one "step", such as a request or a TLS handshake.
// A side is one of the two proxies in a comparison.
type load struct {
	// connect creates a client. It returns a function that performs one step, and a function that closes the client's connections.
	connect  func(side) (step func(context.Context) error, done func())
	requests int
	// warmUpSteps run before any measurement. countedSteps run while callgrind counts instructions.
	warm, counted int
	// runFor loads a proxy at full speed for the given duration.
	during func(context.Context, side, time.Duration) (served, error)
}

// loadResult holds the number of completed requests, and percentiles of the duration of a step.
type served struct {
	requests int
	p50, p99 time.Duration
}

// keepAliveLoad sends requests over HTTP/1.1 keep-alive connections. nginx closes a connection after 1,000 requests.
// The step counts are multiples of that, so that every run includes the same number of reconnects.
func keptConnections() load {
	return load{connect: inTurn(http1), requests: 1, warm: 3000, counted: 2000, during: wrk}
}

// longKeepAliveLoad is like keepAliveLoad, but runs three times as long (except in a quick run), so that connection setup hardly counts.
func keptForLonger() load {
	l := keptConnections()
	l.during = func(ctx context.Context, a side, d time.Duration) (served, error) {
		if !a.plan.quick {
			d *= 3
		}
		return wrk(ctx, a, d)
	}
	return l
}

// http2Load sends requests over 4 HTTP/2 connections with 8 concurrent streams each.
func http2Streams() load {
	return load{connect: inTurn(http2), requests: 1, warm: 3000, counted: 2000}.inParallel(4, 8)
}

// handshakeLoad only performs full TLS 1.3 handshakes. It resumes no sessions and sends no requests.
func handshakes() load {
	connect := func(a side) (func(context.Context) error, func()) {
		return func(ctx context.Context) error { return handshake(ctx, a) }, func() {}
	}
	return load{connect: connect, requests: 1, warm: 200, counted: 100}.inParallel(4, 1)
}

// cycleThroughRequests returns a connect function whose steps send the site's requests round-robin.
func inTurn(p protocol) func(side) (func(context.Context) error, func()) {
	return func(a side) (func(context.Context) error, func()) {
		c, requests := newClient(a, p, nil), a.site.asked()
		return func(ctx context.Context) error {
			n := a.sent.Add(1)
			return c.get(ctx, requests[int(n)%len(requests)], n)
		}, c.close
	}
}

// runSteps performs the given number of steps sequentially.
func (l load) exactly(ctx context.Context, a side, steps int) error {
	step, done := l.connect(a)
	defer done()
	for range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// inParallel returns a copy whose runFor uses several clients, each with stepsPerClient concurrent steps.
func (l load) inParallel(clients, steps int) load {
	l.during = func(ctx context.Context, a side, d time.Duration) (served, error) {
		end := time.Now().Add(d)
		times := make([][]time.Duration, clients*steps)
		g, running := errgroup.WithContext(ctx)
		for c := range clients {
			step, done := l.connect(a)
			defer done()
			for i := c * steps; i < (c+1)*steps; i++ {
				g.Go(func() error {
					for start := time.Now(); start.Before(end); start = time.Now() {
						if err := step(running); err != nil {
							return err
						}
						times[i] = append(times[i], time.Since(start))
					}
					return nil
				})
			}
		}
		if err := g.Wait(); err != nil {
			return served{}, err //nolint:wrapcheck // the error already has context
		}
		all := slices.Concat(times...)
		// Wait briefly, because the server finishes its part of the last handshakes after the clients do.
		return served{len(all) * l.requests, figure.Percentile(all, 0.5), figure.Percentile(all, 0.99)}, stage.Wait(ctx, 10*time.Millisecond)
	}
	return l
}

func handshake(ctx context.Context, a side) error {
	raw, err := new(net.Dialer).DialContext(ctx, "tcp", a.address)
	if err != nil {
		return fmt.Errorf("dial: %w", err)
	}
	defer func() { _ = raw.Close() }()
	conn := tls.Client(raw, &tls.Config{InsecureSkipVerify: true, ServerName: a.site.host(0), MinVersion: tls.VersionTLS13}) //nolint:gosec // the benchmark's own certificate
	if err := conn.HandshakeContext(ctx); err != nil {
		return fmt.Errorf("handshake: %w", err)
	}
	state := conn.ConnectionState()
	if names := state.PeerCertificates[0].DNSNames; len(names) != 1 || names[0] != a.site.host(0) {
		return fmt.Errorf("the certificate is for %q, want %s", names, a.site.host(0))
	}
	if state.DidResume {
		return errors.New("a session was resumed")
	}
	_ = conn.Close() // The server may already have closed the connection.
	return nil
}
