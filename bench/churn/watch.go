package main

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"headgate/bench/load"
)

// staleDetector counts stale requests: requests that reached an endpoint although they were sent after the proxy had confirmed the
// endpoint's removal.
type watch struct {
	mu    sync.Mutex           // guards the fields below
	since map[string]time.Time // when the removal of each endpoint was confirmed
	count int
	first string // description of the first stale request
}

func newWatch(n int) *watch {
	w := &watch{since: map[string]time.Time{}}
	w.gone(churners(n))
	return w
}

// markActive allows requests to these endpoints again. Call it before adding them to the Service.
func (w *watch) back(now []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, peer := range now {
		delete(w.since, peer)
	}
}

// markOthersRemoved records that the proxy has confirmed that only these endpoints remain.
func (w *watch) gone(now []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, peer := range churners(many) {
		if _, known := w.since[peer]; !known && !slices.Contains(now, peer) {
			w.since[peer] = time.Now()
		}
	}
}

// checkResponse counts the request if it is stale. The response body holds the address of the endpoint that served it.
func (w *watch) heard(a load.Answer) {
	w.mu.Lock()
	defer w.mu.Unlock()
	pod := strings.TrimSpace(a.Body)
	at, gone := w.since[pod]
	if gone && a.Err == nil && a.Sent.After(at) {
		w.count++
		if w.first == "" {
			w.first = fmt.Sprintf("%s answered %s after the acknowledgement", pod, a.Sent.Sub(at))
		}
	}
}

// result returns the number of stale requests and a description of the first.
func (w *watch) found() (int, string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.count, w.first
}
