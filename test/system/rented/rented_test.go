package rented

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/labhost"
	"headgate/test/kit/markdown"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

const page = "../../../docs/start/rented-servers.md"

func TestMain(m *testing.M) { apiserver.Main(m, product.Headgate) }

func TestPageHasAtMost900Words(t *testing.T) {
	if words := len(strings.Fields(product.Read(t, page))); words > 900 {
		t.Errorf("the page has %d words, including its commands", words)
	}
}

// TestRentedServers shares one lab among its subtests. Each of them undoes its faults, so any can run alone.
func TestRentedServers(t *testing.T) {
	needs.OrSkip(t, needs.Programs("wireguard-go", "wg", "wg-quick", "nft", "kubectl", "curl", "haproxy"))
	product.DependOnSources(t, "test/system/rented/testdata")
	l := newLab(t)
	t.Cleanup(func() { l.logStateAfterFailure(t) })
	l.followPage(t)
	l.addIngress(t, "single", "")
	l.addService(t, "game", 2222, "", "")
	l.api.Apply(t, `
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {namespace: shop, name: web}
spec: {gatewayClassName: headgate, listeners: [{name: http, port: 80, protocol: HTTP, hostname: gateway.example.com}]}`)

	run := func(name string, test func(*testing.T)) {
		t.Run(name, func(t *testing.T) {
			defer l.logStateAfterFailure(t) // before the cleanups undo the faults
			l.awaitHealth(t)
			test(t)
		})
	}
	together := func(tests map[string]func(*testing.T)) {
		var running sync.WaitGroup
		for name, test := range tests {
			running.Go(func() { run(name, test) })
		}
		running.Wait()
	}
	run("both servers serve HTTPS", l.testHTTPS)
	run("a limit is shared", l.testSharedLimit)
	run("services on the hosts", l.testServices)
	run("an upload without ICMP", l.testUploadWithoutICMP)
	together(map[string]func(*testing.T){"calm on a lossy link": l.testCalm, "idle connections": l.testIdleConnections})
	run("a round trip of 600 ms", l.testLongRoundTrip)
	run("drain", l.testDrain)
	run("the holder loses its tunnel", l.testLostTunnel)
	run("WireGuard is blocked", l.testLostWireGuard)
	run("the holder dies", l.testDeath)
	run("the link between the servers fails", l.testSplit)
	run("an unknown hostname", l.testUnknownHostname)
	run("advice about tunnels", l.testTunnelAdvice)
	run("a single server", l.testSingleServer)
}

func (l *lab) followPage(t *testing.T) {
	blocks, _ := markdown.Split(product.Read(t, page))
	script := "echo insecure >.curlrc\n" // testHTTPS verifies the certificate.
	for _, block := range blocks {
		script += block.Text
	}
	began := time.Now()
	l.workstation.run(t, script)
	t.Logf("the page's commands took %s", time.Since(began).Round(time.Second))
}

func (l *lab) awaitHealth(t *testing.T) {
	await(t, func() error {
		for _, s := range l.servers() {
			if err := l.get(t, s.public, "http://single.example.com/").Expect(http.StatusOK); err != nil {
				return fmt.Errorf("%s: %w", s.Name, err)
			}
		}
		return l.expectOnly(t, l.servers()...)
	})
}

func (l *lab) logStateAfterFailure(t *testing.T) {
	if !t.Failed() {
		return
	}
	for _, s := range l.servers() {
		output, _ := s.try("set +e; headgate status; headgate vip status; headgate reach; headgate services")
		t.Logf("%s:\n%s\n%s\n%s", s.Name, output, labhost.Tail(s.log("headgate")), labhost.Tail(s.log("headgate-vip")))
	}
}

func (l *lab) testHTTPS(t *testing.T) {
	var certificates [][]byte
	for _, s := range l.servers() {
		client := httpclient.Client{Dial: l.client.Dial, HTTPS: s.public, TLS: &tls.Config{RootCAs: l.roots}}
		var response httpclient.Response
		var r reply
		await(t, func() error {
			response = client.Get(t.Context(), "https://shop.example.com/")
			return response.Decode(&r)
		})
		if r.ForwardedFor != clientIP || r.Peer != s.inTunnel {
			t.Errorf("through %s, the pod saw %+v", s.Name, r)
		}
		certificates = append(certificates, response.TLS.PeerCertificates[0].Raw)
		s.awaitOutput(t, "headgate vip status", ": ok, up for ")
		await(t, func() error {
			status, err := s.try("headgate status")
			if err == nil && (strings.Contains(status, "NEEDS ATTENTION") || !strings.Contains(status, "compared with 1 other host")) {
				return fmt.Errorf("%s:\n%s", s.Name, status)
			}
			return err
		})
	}
	if !slices.Equal(certificates[0], certificates[1]) {
		t.Error("each server has ordered a certificate of its own")
	}
}

func (l *lab) testSharedLimit(t *testing.T) {
	for _, s := range l.servers() {
		s.configure(t, "limitScope: group", "headgate reload")
	}
	l.addIngress(t, "limited", `nginx.ingress.kubernetes.io/limit-rpm: "2", nginx.ingress.kubernetes.io/limit-burst-multiplier: "5"`)
	admitted := map[string]int{}
	for _, s := range l.servers() {
		await(t, func() error {
			response := l.get(t, s.public, "http://limited.example.com/")
			if response.Status == http.StatusOK {
				admitted[s.Name]++
			}
			if response.Status != http.StatusServiceUnavailable && response.Status != http.StatusTooManyRequests {
				return fmt.Errorf("%s responds with %s", s.Name, response)
			}
			return nil
		})
	}
	t.Logf("admitted: %v", admitted)
	if admitted["edge1"] < 10 || admitted["edge2"] > admitted["edge1"]/2 {
		t.Error("want a burst of 10 on edge1, and most of it used up on edge2")
	}
}
