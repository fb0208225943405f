package kubewatch

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"headgate/gateway/snapshot"
)

// Each step changes the fake API server's response. The snapshot's copy of the record (Classless) must follow, and must stay as it is while
// the Lease cannot be read.
func TestTheLeaseIsFollowed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servesOnlyWeb := &snapshot.Classless{Served: []snapshot.Key{{Namespace: "shop", Name: "web"}}}
		var mu sync.Mutex                                                 // guards the fake response and the request count
		status, body, requests := http.StatusInternalServerError, "{}", 0 // the very first read fails
		client, err := kubernetes.NewForConfig(&rest.Config{
			Host: "http://api.test", QPS: -1, // no client-side rate limit
			ContentConfig: rest.ContentConfig{ContentType: "application/json", AcceptContentTypes: "application/json"},
			Transport: roundTrip(func(r *http.Request) (*http.Response, error) {
				if !strings.HasSuffix(r.URL.Path, "/namespaces/headgate-system/leases/edge-status") {
					t.Errorf("unexpected request for %s", r.URL)
				}
				mu.Lock()
				defer mu.Unlock()
				requests++
				return &http.Response{
					StatusCode: status, Header: http.Header{"Content-Type": {"application/json"}}, Body: io.NopCloser(strings.NewReader(body)), Request: r,
				}, nil
			}),
		})
		if err != nil {
			t.Fatal(err)
		}
		changes := 0
		s := &session{client: client, log: slog.New(slog.DiscardHandler), tables: newTables(), changed: func() { changes++ }}
		ctx, cancel := context.WithCancel(t.Context())
		firstRead, ended := make(chan struct{}), make(chan struct{})
		go func() {
			defer close(ended)
			s.followLease(ctx, snapshot.Key{Namespace: "headgate-system", Name: "edge-status"}, func() { close(firstRead) })
		}()
		<-firstRead
		renewed := `"spec": {"renewTime": "` + time.Now().UTC().Format("2006-01-02T15:04:05.000000Z07:00") + `"}`
		// The Lease is normally polled every leasePeriod (30 s). If the API server has failed, the next poll
		// comes after leaseRetry (1 s). So the wait of each step depends on the response of the step before it. For example, the first step
		// waits only leaseRetry, because the very first read has failed.
		for _, step := range []struct {
			name   string
			status int
			body   string
			after  time.Duration // the longest time until the next poll
			want   *snapshot.Classless
		}{
			{name: "the Lease has no list", after: leaseRetry, status: 200, body: `{` + renewed + `}`, want: &snapshot.Classless{}},
			{
				name: "a host has recorded an Ingress", after: leasePeriod, status: 200,
				body: `{"metadata": {"annotations": {"headgate.io/served-without-class": "shop/web"}}, ` + renewed + `}`, want: servesOnlyWeb,
			},
			{name: "the permission is revoked", after: leasePeriod, status: 403, body: `{}`, want: servesOnlyWeb},
			{name: "the API server fails", after: leasePeriod, status: 500, body: `{}`, want: servesOnlyWeb},
			{
				name: "there is no Lease", after: leaseRetry, status: 404,
				body: `{"kind": "Status", "apiVersion": "v1", "reason": "NotFound", "code": 404}`, want: nil,
			},
		} {
			mu.Lock()
			status, body = step.status, step.body
			before := requests
			mu.Unlock()
			<-time.After(step.after)
			synctest.Wait()
			mu.Lock()
			if got := s.tables.snapshot().Classless; !got.Equal(step.want) || requests == before {
				t.Errorf("%s: %+v after %d requests, want %+v", step.name, got, requests-before, step.want)
			}
			mu.Unlock()
		}
		if changes != 3 { // the two failed reads change nothing
			t.Errorf("%d changes were signaled, want 3", changes)
		}
		cancel()
		<-ended
	})
}
