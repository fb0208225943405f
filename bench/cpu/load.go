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

// load is a kind of client, which repeats one step.
type load struct {
	// connect returns a step, and what closes its connections.
	connect func(side) (step func(context.Context) error, done func())
	// requests is how many one step makes.
	requests int
	// warm steps come before a measurement, and callgrind sees counted steps.
	warm, counted int
	// during loads a side for a time, as fast as it answers.
	during func(context.Context, side, time.Duration) (served, error)
}

// served is what the clients saw; the percentiles are those of a step.
type served struct {
	requests int
	p50, p99 time.Duration
}

// keptConnections sends requests over HTTP/1.1. nginx closes a connection after 1,000, so multiples of that see as many of its closes.
func keptConnections() load {
	return load{connect: inTurn(http1), requests: 1, warm: 3000, counted: 2000, during: wrk}
}

// keptForLonger takes three times as long, unless the plan is quick, so that opening the connections of a pair hardly counts.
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

// http2Streams sends requests over kept connections of HTTP/2.
func http2Streams() load {
	return load{connect: inTurn(http2), requests: 1, warm: 3000, counted: 2000}.inParallel(4, 8)
}

// handshakes makes full TLS 1.3 handshakes and nothing else: no session is resumed, no request sent.
func handshakes() load {
	connect := func(a side) (func(context.Context) error, func()) {
		return func(ctx context.Context) error { return handshake(ctx, a) }, func() {}
	}
	return load{connect: connect, requests: 1, warm: 200, counted: 100}.inParallel(4, 1)
}

// inTurn makes a step of the site's next request.
func inTurn(p protocol) func(side) (func(context.Context) error, func()) {
	return func(a side) (func(context.Context) error, func()) {
		c, requests := newClient(a, p, nil), a.site.asked()
		return func(ctx context.Context) error {
			n := a.sent.Add(1)
			return c.get(ctx, requests[int(n)%len(requests)], n)
		}, c.close
	}
}

// exactly takes a number of steps, one after the other.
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

// inParallel returns the load for which some clients each have some steps under way at a time.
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
			return served{}, err //nolint:wrapcheck // the step did
		}
		all := slices.Concat(times...)
		// The server ends the last handshakes after their clients did.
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
	_ = conn.Close() // the server may have been faster
	return nil
}
