package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"headgate/bench/stage"
)

const (
	podsPerSite, slotsPerPod = 2, 2
	pageTime, staticTime     = 250 * time.Millisecond, 5 * time.Millisecond
	// capacity is in pages per second.
	capacity = podsPerSite * slotsPerPod * float64(time.Second/pageTime)

	staticPrefix, crawledPrefix = "/static/", "/commit/"
	applicationBody             = "the application"
)

// servePod runs a pod until ctx ends. Like PHP-FPM, it lets any number of requests wait, and works on them even if their client has left.
func servePod(ctx context.Context, address string, crawledPages *atomic.Int64) error {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	if err != nil {
		return fmt.Errorf("listen for a pod: %w", err)
	}
	slots := make(chan struct{}, slotsPerPod)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		work := pageTime
		if strings.HasPrefix(r.URL.Path, staticPrefix) {
			work = staticTime
		}
		slots <- struct{}{}
		_ = stage.Wait(ctx, work) // At the end, the waiting requests leave at once.
		<-slots
		if strings.HasPrefix(r.URL.Path, crawledPrefix) {
			crawledPages.Add(1)
		}
		_, _ = io.WriteString(w, applicationBody) // The proxy may have left.
	})}
	context.AfterFunc(ctx, func() { _ = server.Close() })
	go func() { _ = server.Serve(listener) }() // It ends with Close.
	return nil
}
