package nginx_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
)

// The proxy and its backends run in separate network namespaces, joined by a simulated switch. With 1% packet loss, TCP retransmits,
// so no request may fail and no backend may be ejected from load balancing.
func TestPacketLoss_Integration(t *testing.T) {
	t.Parallel()
	edge, pods := netns.New(t), netns.New(t)
	s := netns.NewSwitch(t, 7)
	s.Join(t, edge, "eth0", netip.MustParsePrefix("192.0.2.1/24"))
	s.Join(t, pods, "eth0", netip.MustParsePrefix("192.0.2.2/24"), netip.MustParsePrefix("192.0.2.3/24"))
	one, other := netns.End{Namespace: edge, Interface: "eth0"}, netns.End{Namespace: pods, Interface: "eth0"}
	body := make([]byte, 64<<10)
	var peers []model.Peer
	for _, address := range []string{"192.0.2.2:80", "192.0.2.3:80"} {
		var l net.Listener
		if err := pods.Do(func() (err error) {
			l, err = net.Listen("tcp", address)
			return err
		}); err != nil {
			t.Fatal(err)
		}
		server := &http.Server{ReadHeaderTimeout: product.WaitTimeout, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			_, _ = w.Write(body)
		})}
		go func() { _ = server.Serve(l) }()
		t.Cleanup(func() { _ = server.Close() })
		peers = append(peers, model.Peer{Address: netip.MustParseAddrPort(address), Weight: 1})
	}
	settings := dpSettings()
	settings.RequestMetrics = true
	p := dpStartIn(t, edge, settings)
	route := dpRoute(model.PathPrefix, "/", dpUpstreamID)
	p.model.Hosts = []*model.Host{dpHost("a.test", route)}
	p.setUpstream(&model.Upstream{Peers: peers})
	const clients, each = 8, 50
	faults := func(f netns.Fault) {
		s.Set(one, other, f)
		s.Set(other, one, f)
	}
	faults(netns.Fault{Loss: 0.01})
	var all sync.WaitGroup
	for range clients {
		all.Go(func() {
			for range each {
				ctx, cancel := context.WithTimeout(t.Context(), product.WaitTimeout)
				got, err := p.try(ctx, dpGet())
				cancel()
				if err != nil || got.Status != 200 || len(got.Body) != len(body) {
					t.Errorf("%d, %d bytes, %v", got.Status, len(got.Body), err)
				}
			}
		})
	}
	all.Wait()
	families := p.counted(clients * each)
	if got := dpSeries(families[dpRequestsTotal]); len(got) != 1 {
		t.Errorf("counted %v", got)
	}
	if got := p.peers().ejected(); got != 0 {
		t.Errorf("%d peers are ejected: %+v", got, p.peers())
	}
	// Now drop all packets. A request must fail after its timeouts, the metrics and the error log must show the failure, and requests
	// must succeed again once the link is back.
	faults(netns.Fault{Cut: true})
	slow := *route
	slow.Timeouts = model.Timeouts{Connect: 200 * time.Millisecond, Send: 200 * time.Millisecond, Read: 200 * time.Millisecond}
	p.model.Hosts = []*model.Host{dpHost("a.test", &slow)}
	p.push()
	if got := p.do(dpGet()); got.Status != 504 && got.Status != 502 {
		t.Errorf("with the cable cut: %d", got.Status)
	}
	faults(netns.Fault{})
	p.eventually("requests succeed again", func() error {
		if got := p.do(dpGet()); got.Status != 200 {
			return fmt.Errorf("%d", got.Status)
		}
		return nil
	})
	p.eventually("the time-out is counted", func() error {
		families = p.metrics()
		failed := 0.0
		for series, n := range dpSeries(families[dpRequestsTotal]) {
			if strings.Contains(series, "status=50") {
				failed += n
			}
		}
		if retries := dpSum(families["headgate_proxy_retries_total"]); failed < 1 || retries < 1 {
			return fmt.Errorf("%v failed, %v retries", failed, retries)
		}
		return nil
	})
	if !strings.Contains(p.errorLog(), "upstream timed out") {
		t.Error("the error log does not mention the timeout")
	}
}
