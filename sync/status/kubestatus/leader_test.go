package kubestatus

import (
	"context"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

// freezingServer is a fake API server. It reports that no Lease exists and accepts every write. Once it is frozen, it never responds.
type freezingServer struct{ frozen atomic.Bool }

func (s *freezingServer) RoundTrip(r *http.Request) (*http.Response, error) {
	if s.frozen.Load() {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	if r.Method == http.MethodGet {
		return &http.Response{StatusCode: http.StatusNotFound, Body: http.NoBody}, nil
	}
	// Respond to a write with the object that was sent, as an API server does.
	return &http.Response{StatusCode: http.StatusOK, Header: r.Header, Body: r.Body}, nil
}

// A leader releases its Lease when it stops. If the API server hangs, that may delay the shutdown by at most 5 s.
func TestAFrozenAPIServerDoesNotHoldUpTheStop(t *testing.T) {
	// After 25 s, the host has already lost its leadership, and is trying to release the Lease when it is stopped.
	for _, frozenFor := range []time.Duration{0, 10 * time.Second, 25 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			server := &freezingServer{}
			client := kubernetes.NewForConfigOrDie(&rest.Config{Host: "http://127.0.0.1", Transport: server})
			w, err := New(Config{Client: func() kubernetes.Interface { return client }})
			if err != nil {
				t.Fatal(err)
			}
			// The server freezes after one second. The host is stopped frozenFor plus another second later.
			time.AfterFunc(time.Second, func() {
				if !w.leader.leads() {
					t.Error("the host has not got the Lease")
				}
				server.frozen.Store(true)
			})
			stopTime := time.Now().Add(2*time.Second + frozenFor)
			ctx, cancel := context.WithDeadline(t.Context(), stopTime)
			defer cancel()
			w.runElection(ctx)
			if took := time.Since(stopTime); took > 5*time.Second {
				t.Errorf("frozen for %s: the stop took %s", frozenFor, took)
			}
		})
	}
}
