package luapush

import (
	"errors"
	"io"
	"net/http"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// The client must escape an upstream's suffix, such as "#1", in the URL. The third endpoint omits "share", which must default to 1.
func TestView(t *testing.T) {
	client := startFakeProxy(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/peers" || r.URL.Query().Get("upstream") != "shop/web/80#1" {
			t.Errorf("got a request for %s, want /v1/peers for the upstream shop/web/80#1", r.URL)
		}
		_, _ = io.WriteString(w, `{"upstream":"shop/web/80#1","revision":7,"pool":"headgate_3","algorithm":"ewma",
		    "panic":true,"queued":2,"peers":[
			{"address":"10.0.0.1:80","weight":1,"draining":false,"down":false,"ejectedMs":4200,
			    "ejections":3,"failures":5,"inFlight":1,"share":1,"ewmaMs":1.5},
			{"address":"[2001:db8::1]:80","weight":2,"draining":true,"down":true,"ejectedMs":0,"ejections":0,"failures":0,"inFlight":0,"share":0.25},
			{"address":"10.0.0.3:80","weight":1}]}`)
	})
	got, err := client.View(t.Context(), "shop/web/80#1")
	if err != nil {
		t.Fatal(err)
	}
	want := UpstreamPeers{
		Upstream: "shop/web/80#1", Revision: 7, Pool: "headgate_3", Algorithm: "ewma", Panic: true, Queued: 2,
		Peers: []PeerView{
			{Address: "10.0.0.1:80", Weight: 1, EjectedMs: 4200, Ejections: 3, Failures: 5, InFlight: 1, Share: 1, EWMAMs: 1.5},
			{Address: "[2001:db8::1]:80", Weight: 2, Draining: true, Down: true, Share: 0.25},
			{Address: "10.0.0.3:80", Weight: 1, Share: 1, InFlightUnknown: true},
		},
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("(-want +got):\n%s", d)
	}
}

func TestViewWithEmptyOrInvalidResponses(t *testing.T) {
	client := startFakeProxy(t, respondWith(200, `{"upstream":"n/s/80","peers":{}}`)) // Lua encodes an empty list as {}
	if got, err := client.View(t.Context(), "n/s/80"); err != nil || len(got.Peers) != 0 {
		t.Errorf("got %+v, %v; want no endpoints and no error", got, err)
	}
	client = startFakeProxy(t, respondWith(404, `{"error":"unknown"}`))
	var responseErr *ResponseError
	_, err := client.View(t.Context(), "x")
	if !errors.As(err, &responseErr) || responseErr.Status != http.StatusNotFound {
		t.Errorf("got %v, want a ResponseError with status 404", err)
	}
	client = startFakeProxy(t, respondWith(200, `{"peers":[{"weight":"x"}]}`))
	if _, err := client.View(t.Context(), "x"); err == nil {
		t.Error("no error for a weight that is not a number")
	}
}

func TestOverview(t *testing.T) {
	client := startFakeProxy(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.RequestURI() != "/v1/peers" {
			t.Errorf("asked %s", r.URL.RequestURI())
		}
		_, _ = io.WriteString(w, `{"revision":7,"upstreams":[{"upstream":"n/s/80","peers":3,"down":1,"ejected":1,"inFlight":9,"panic":true}]}`)
	})
	want := Overview{Revision: 7, Upstreams: []UpstreamSummary{{Upstream: "n/s/80", Peers: 3, Down: 1, Ejected: 1, InFlight: 9, Panic: true}}}
	if got, err := client.Overview(t.Context()); err != nil || !cmp.Equal(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
	client = startFakeProxy(t, respondWith(200, `{"revision":7,"upstreams":{}}`))
	if got, err := client.Overview(t.Context()); err != nil || len(got.Upstreams) != 0 || got.Revision != 7 {
		t.Errorf("got %+v, %v; want revision 7 without upstreams", got, err)
	}
}
