package main

import (
	"context"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/netip"
	"sync/atomic"
	"time"

	"headgate/bench/load"
	"headgate/bench/stage"
)

const podPort = 8080

type pod struct {
	address netip.AddrPort
	slots   chan struct{} // has a value for each request that the pod works on
	// A request with at least this much work gets 500 at once.
	failsFromSeconds float64
	// The pod is slowFactor times slower until slowUntil, in Unix nanoseconds.
	slowFactor float64
	slowUntil  atomic.Int64
	terminated chan struct{} // closing it ends the pod's long polls
	idle       atomic.Int64  // how many WebSockets and long polls have arrived
}

// podNetwork serves all pods with one listener, and finds a pod by the address that the proxy has connected to.
type podNetwork map[netip.AddrPort]*pod

// add must not be called after serve.
func (n podNetwork) add() *pod {
	const podsPerSubnet = 250
	address := netip.AddrFrom4([4]byte{10, 244, byte(len(n) / podsPerSubnet), byte(len(n)%podsPerSubnet + 1)})
	p := &pod{address: netip.AddrPortFrom(address, podPort), slots: make(chan struct{}, slots), terminated: make(chan struct{})}
	p.failsFromSeconds = math.Inf(1)
	n[p.address] = p
	return p
}

func (n podNetwork) serve(ctx context.Context) error {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp4", fmt.Sprint(":", podPort))
	if err != nil {
		return fmt.Errorf("listen for the pods: %w", err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		local, _ := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
		n[local.AddrPort()].ServeHTTP(w, r)
	})}
	context.AfterFunc(ctx, func() { _ = server.Close() })
	go func() { _ = server.Serve(listener) }() // It ends with Close.
	return nil
}

// ServeHTTP responds at once to any request that is not one of the benchmark's, such as a proxy's probe.
func (p *pod) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	duration, _ := time.ParseDuration(r.URL.Query().Get("for"))
	switch {
	case r.Header.Get("Upgrade") != "":
		p.idle.Add(1)
		if conn, err := load.AcceptUpgrade(w); err == nil {
			_, _ = io.Copy(io.Discard, conn) // until the client leaves
			_ = conn.Close()
		}
	case r.URL.Path == "/poll":
		p.idle.Add(1)
		select {
		case <-time.After(duration):
		case <-p.terminated:
		case <-r.Context().Done():
		}
	case r.URL.Path == "/work" && duration.Seconds() >= p.failsFromSeconds:
		w.WriteHeader(http.StatusInternalServerError)
	case r.URL.Path == "/work":
		p.work(r.Context(), duration)
	}
}

func (p *pod) work(ctx context.Context, duration time.Duration) {
	p.slots <- struct{}{} // Go serves the waiting senders in their order.
	defer func() { <-p.slots }()
	if time.Now().UnixNano() < p.slowUntil.Load() {
		duration = time.Duration(float64(duration) * p.slowFactor)
	}
	_ = stage.Wait(ctx, duration) // It is cut short only if the client has left.
}
