package clients

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"headgate/group/gossip"
	"headgate/sync/telemetry/traffic"
)

const shop, blog = "shop.test\nshop/site\ncart\n80", "blog.test\nshop/cart\nblog\n80"

// request is a sample as a worker takes it. A weight of 0 means 1.
type request struct {
	route, address, agent, path string
	weight, seconds             float32
}

func (r request) appendTo(report []byte) []byte {
	report, _ = binary.Append(report, binary.NativeEndian, recordHead{
		Second: uint32(time.Now().Unix()), Probability: 1 / max(1, r.weight), PodSeconds: r.seconds,
		LabelBytes: uint16(len(r.route)), AddressBytes: uint16(len(r.address)), AgentBytes: uint16(len(r.agent)), PathBytes: uint16(len(r.path)),
	})
	return append(report, r.route+r.address+r.agent+r.path...)
}

func (st *Store) poll(requests ...request) *Store {
	var report []byte
	for _, r := range requests {
		report = r.appendTo(report)
	}
	st.Add(time.Now(), report, nil)
	return st
}

// addressNumber returns a different address for each n, and the same network for only every 65,536th.
func addressNumber(n int) string {
	return netip.AddrFrom4([4]byte{10, byte(n >> 8), byte(n), byte(n >> 16)}).String()
}

// otherHosts has a nil Store for a host of a release that does not know the topic.
type otherHosts map[string]*Store

func (h otherHosts) Members(context.Context) ([]string, error) {
	return slices.Collect(maps.Keys(h)), nil
}

func (h otherHosts) Call(ctx context.Context, host string, text []byte) ([]byte, error) {
	if h[host] == nil {
		return nil, gossip.ErrOlderRelease
	}
	w := httptest.NewRecorder()
	(&Group{Store: h[host]}).Handler().ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodPost, "/", bytes.NewReader(text)))
	if w.Body.Len() > gossip.MaxQueryBytes {
		return nil, errors.New("the response is too long")
	}
	return w.Body.Bytes(), nil
}

func lastMinute() Query { return Query{Minutes: 1, By: ByRequests, WholePaths: true} }

func reportOf(t *testing.T, st *Store, q Query) Report {
	t.Helper()
	report, err := (&Group{Store: st, Host: "a", Channel: otherHosts{}}).Report(t.Context(), q, "")
	if err != nil {
		t.Fatal(err)
	}
	return report
}

func expectNames(t *testing.T, entries []Entry, want ...string) {
	t.Helper()
	var got []string
	for _, e := range entries {
		got = append(got, e.Name)
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestClientsAreRankedByRequestsOrByTime(t *testing.T) {
	st := new(Store).poll(
		request{route: shop, address: "192.0.2.1", agent: "curl", path: "/a", seconds: 1},
		request{route: shop, address: "::ffff:192.0.2.1", agent: "curl", path: "/a", seconds: 1},
		request{route: shop, address: "2001:db8:1:2::3", path: "/b", seconds: 6},
		request{route: shop, address: "unix:", agent: "curl"},
	)
	got := reportOf(t, st, lastMinute())
	want := Report{
		Query: lastMinute(), WindowSeconds: got.WindowSeconds, Requests: 4, PodSeconds: 8, Hosts: []Host{{Name: "a"}},
		Addresses:  []Entry{{"192.0.2.1", 0.5, 0.25}, {"2001:db8:1:2::/64", 0.25, 0.75}},
		Networks:   []Entry{{"192.0.2.0/24", 0.5, 0.25}, {"2001:db8:1::/48", 0.25, 0.75}},
		UserAgents: []Entry{{"curl", 0.75, 0.25}, {"(none)", 0.25, 0.75}},
		Paths:      []Entry{{"shop.test/a", 0.5, 0.25}, {"shop.test/b", 0.25, 0.75}},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	expectNames(t, reportOf(t, st, Query{Minutes: 1, By: ByTime}).Addresses, "2001:db8:1:2::/64", "192.0.2.1")
}

func TestARouteIsSelectedByHostnameObjectOrService(t *testing.T) {
	st := new(Store).poll(request{route: shop, agent: "shop"}, request{route: blog, agent: "blog"}, request{agent: "unrouted"})
	for filter, want := range map[[2]string][]string{
		{"", ""}: {"blog", "shop", "unrouted"}, {"Shop.test", ""}: {"shop"}, {"shop/site", ""}: {"shop"}, {"*", ""}: {"unrouted"},
		{"shop/cart", ""}: {"blog", "shop"}, {"", "shop/cart"}: {"shop"}, {"blog.test shop/cart", ""}: {"blog"}, {"shop", ""}: nil,
	} {
		expectNames(t, reportOf(t, st, Query{Route: filter[0], Service: filter[1], Minutes: 1, By: ByRequests}).UserAgents, want...)
	}
}

func TestNobodyStandsOutOfASwarm(t *testing.T) {
	for _, c := range []struct {
		samples int
		weight  float32
	}{{samples: 900, weight: 1}, {samples: 10, weight: 100}} {
		var swarm []request
		for i := range c.samples {
			swarm = append(swarm, request{route: shop, address: addressNumber(i), path: fmt.Sprint("/commit/", i), weight: c.weight})
		}
		got := reportOf(t, new(Store).poll(swarm...), lastMinute())
		expectNames(t, got.Addresses)
		expectNames(t, got.Networks)
		expectNames(t, got.Paths, "shop.test/commit/…")
	}
}

func TestAViewerGetsOnlyTheFirstSegment(t *testing.T) {
	for path, want := range map[string]string{
		"/": "/", "/a": "/a", "/a/": "/a/", "/hooks/secret": "/hooks/…", "//secret": "//…", "/hooks%2Fsecret": "/hooks…",
		`/hooks\secret`: "/hooks…", "/hooks\tsecret": "/hooks…",
	} {
		st := new(Store).poll(request{route: shop, path: path})
		g := &Group{Store: st, Host: "a", Channel: otherHosts{"b": st}}
		got, _ := g.Report(t.Context(), Query{Minutes: 1, By: ByRequests}, "")
		expectNames(t, got.Paths, "shop.test"+want)
	}
}

func TestTextOfClientsIsEscaped(t *testing.T) {
	got := reportOf(t, new(Store).poll(request{agent: "a\x1b[2J\u202e\x9b\n", path: "/\x7f"}), lastMinute())
	expectNames(t, got.UserAgents, `a\x1B[2J\xE2\x80\xAE\x9B\x0A`)
	expectNames(t, got.Paths, `/\x7F`)
}

func TestATruncatedRecordIsIgnored(t *testing.T) {
	complete := request{route: shop, agent: "curl"}.appendTo(nil)
	for length := range len(complete) {
		var st Store
		st.Add(time.Now(), slices.Concat(complete, complete[:length]), nil)
		if got := reportOf(t, &st, lastMinute()).Requests; got != 1 {
			t.Errorf("with %d further bytes, there are %d requests", length, got)
		}
	}
}

func TestSamplesExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := new(Store).poll(request{route: shop, agent: "curl"})
		tenMinutes := Query{Minutes: 10, By: ByRequests}
		<-time.After(70 * time.Second)
		expectNames(t, reportOf(t, st.poll(), lastMinute()).UserAgents)
		if got := reportOf(t, st, tenMinutes); got.Requests != 1 || got.WindowSeconds != 70 {
			t.Errorf("want 1 request in 70 seconds: %+v", got)
		}
		<-time.After(9 * time.Minute)
		if len(st.poll().steps) > 0 {
			t.Errorf("after ten minutes, the store has %v", st.steps)
		}
	})
}

// A million addresses ask 3,000 routes for ten minutes. One client has 5 % of the busy route's requests, one has 5 % of its time, and a
// third has 5 % of a quiet route's requests.
func TestMemoryIsBoundedAndClientsAreStillNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var st Store
		for n := 0; n < 1_000_000; {
			var requests []request
			for i := range 16_400 {
				n++
				r := request{route: shop, address: addressNumber(n), seconds: 0.01}
				switch {
				case i < 100:
					r.route = fmt.Sprint("other-", n%3000)
				case i < 120:
					r.route = blog
					if i == 100 {
						r.address = "192.0.2.3"
					}
				case i == 120:
					r.address, r.seconds = "192.0.2.2", 8.6
				case i%20 == 0:
					r.address = "192.0.2.1"
				}
				requests = append(requests, r)
			}
			<-time.After(stepSeconds * time.Second)
			st.poll(requests...)
		}
		for number, s := range st.steps {
			if s.exceeds(quotaAt(stepOf(time.Now()) - number)) {
				t.Fatalf("the step %d has too many samples", number)
			}
		}
		for _, minutes := range []int{1, 10} {
			byRequests := reportOf(t, &st, Query{Route: "shop.test", Minutes: minutes, By: ByRequests})
			expectNames(t, byRequests.Addresses, "192.0.2.1")
			if share := byRequests.Addresses[0].RequestShare; math.Abs(share-0.05) > 0.015 {
				t.Errorf("the share in %d minutes is %v", minutes, share)
			}
			byTime := reportOf(t, &st, Query{Route: "shop.test", Minutes: minutes, By: ByTime}).Addresses
			slices.SortFunc(byTime, func(a, b Entry) int { return strings.Compare(a.Name, b.Name) })
			expectNames(t, byTime, "192.0.2.1", "192.0.2.2")
			expectNames(t, reportOf(t, &st, Query{Route: "blog.test", Minutes: minutes, By: ByRequests}).Addresses, "192.0.2.3")
		}
	})
}

func TestMoreRoutesThanSamples(t *testing.T) {
	var requests []request
	for i := range 20_000 {
		requests = append(requests, request{route: fmt.Sprint("host-", i), address: "192.0.2.1"})
	}
	st := new(Store).poll(requests...)
	for _, s := range st.steps {
		if len(s) > quotaAt(0).ofHost+1 {
			t.Errorf("a step has samples of %d routes", len(s))
		}
	}
	if got := reportOf(t, st, lastMinute()).Requests; got < 19_900 || got > 20_100 {
		t.Errorf("the estimate is %d requests", got)
	}
}

func TestTheGroupAddsUpItsHosts(t *testing.T) {
	eager := request{route: shop, address: "192.0.2.1"}
	off := new(Store)
	off.Add(time.Now(), nil, errors.New("metrics are off"))
	g := &Group{
		Store: new(Store).poll(eager), Host: "a",
		Channel: otherHosts{"b": new(Store).poll(eager, eager, request{route: shop, address: "192.0.2.2"}), "off": off, "old": nil},
	}
	all, _ := g.Report(t.Context(), lastMinute(), "")
	wantHosts := []Host{{"a", ""}, {"b", ""}, {"off", "metrics are off"}, {"old", gossip.ErrOlderRelease.Error()}}
	if !slices.Equal(all.Addresses, []Entry{{"192.0.2.1", 0.75, 0}, {"192.0.2.2", 0.25, 0}}) || !slices.Equal(all.Hosts, wantHosts) {
		t.Errorf("got %+v", all)
	}
	for host, want := range map[string]uint64{"a": 1, "b": 3} {
		if got, _ := g.Report(t.Context(), lastMinute(), host); got.Requests != want || len(got.Hosts) != 1 {
			t.Errorf("host %s has %+v", host, got)
		}
	}
	if _, err := g.Report(t.Context(), lastMinute(), "z"); !errors.Is(err, traffic.ErrUnknownHost) {
		t.Errorf("an unknown host: %v", err)
	}
}

func TestLongNamesFitIntoAMessage(t *testing.T) {
	requests := slices.Repeat([]request{{route: shop, address: "192.0.2.1"}}, 10)
	for i := range 40 {
		long := fmt.Sprint("/", i, strings.Repeat("<", 250))
		requests = append(requests, request{route: shop, address: addressNumber(i), agent: long, path: long})
	}
	g := &Group{Store: new(Store), Host: "a", Channel: otherHosts{"b": new(Store).poll(requests...)}}
	got, _ := g.Report(t.Context(), lastMinute(), "")
	if got.Requests != 50 || got.Addresses[0] != (Entry{"192.0.2.1", 0.2, 0}) {
		t.Errorf("got %+v", got)
	}
}
