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

// freezingServer is an API server without a Lease. It accepts every write until it is frozen, and then never responds.
type freezingServer struct{ frozen atomic.Bool }

func (s *freezingServer) RoundTrip(r *http.Request) (*http.Response, error) {
	if s.frozen.Load() {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	if r.Method == http.MethodGet {
		return &http.Response{StatusCode: http.StatusNotFound, Body: http.NoBody}, nil
	}
	return &http.Response{StatusCode: http.StatusOK, Header: r.Header, Body: r.Body}, nil
}

func TestAFrozenAPIServerDoesNotHoldUpTheStop(t *testing.T) {
	// After 25 s, the host has lost its term, and is already trying to release the Lease.
	for _, frozenFor := range []time.Duration{0, 10 * time.Second, 25 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			server := &freezingServer{}
			client := kubernetes.NewForConfigOrDie(&rest.Config{Host: "http://127.0.0.1", Transport: server})
			w, err := New(Config{Client: func() kubernetes.Interface { return client }})
			if err != nil {
				t.Fatal(err)
			}
			time.AfterFunc(time.Second, func() {
				if _, leads := w.Leader(); !leads {
					t.Error("the host has not got the Lease")
				}
				server.frozen.Store(true)
			})
			stop := time.Now().Add(2*time.Second + frozenFor)
			ctx, cancel := context.WithDeadline(t.Context(), stop)
			defer cancel()
			w.elect(ctx)
			if took := time.Since(stop); took > 5*time.Second { // on the fake clock
				t.Errorf("frozen for %s: the stop took %s", frozenFor, took)
			}
		})
	}
}
