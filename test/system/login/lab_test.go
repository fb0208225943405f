// Package login tests headgate's OpenID Connect login against real identity providers. The main test runs two edge hosts that share a
// virtual IP address (VIP), and the provider of zitadel/oidc. It uses both Chromium (web/tests/login.browser.ts) and an HTTP client
// that can send requests which no browser would. A second test uses the npm package oidc-provider.
package login

import (
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"

	"headgate/test/kit/labhost"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
	"headgate/test/kit/testlog"
)

func TestMain(m *testing.M) {
	needs.OrSkipPackage(needs.Root())
	os.Exit(product.Isolate(m.Run, product.Headgate, "testprovider"))
}

const (
	vip = "192.0.2.10"
	// The browser, the provider and the backend are on one machine.
	backendAddress = "192.0.2.200:7000"
	issuer         = "https://192.0.2.200:9443"
	clientSecret   = "a secret+of the:client/with 40% of length" // as in test/programs/testprovider
	wikiURL        = "https://wiki.example.com"
	callbackPath   = "/.headgate/callback"
	logoutPath     = "/.headgate/logout"
)

// lab is the test network: the two edge hosts, and the machine of the browser, the provider and the backend.
type lab struct {
	client *netns.Namespace
	hosts  []*product.Gateway
}

type backendEcho struct{ Target, User, Cookie, Edge string }

type providerCounters struct{ Logins, Refreshes, Reuses, Revocations, Logouts int }

func newLab(t *testing.T) *lab {
	netns.Require(t)
	product.DependOnSources(t, "test/programs/testprovider")
	lan, l := netns.NewLAN(t), &lab{client: netns.New(t)}
	// Turn IPv6 off, because Chromium cancels its requests whenever the interface gets a new address.
	l.client.Sysctl(t, "net/ipv6/conf/default/disable_ipv6", "1")
	lan.Join(t, l.client, "eth0", netip.MustParsePrefix("192.0.2.200/24"))
	l.startBackend(t)
	manifests := buildManifests(t, l.startProvider(t))

	gossipKey := make([]byte, 32)
	_, _ = rand.Read(gossipKey) // it never fails
	for number := 1; number <= 2; number++ {
		host := labhost.NewEdge(t, fmt.Sprint("edge", number)).Namespace
		gateway := product.NewGateway(t, "")
		lan.Join(t, host, "eth0", netip.MustParsePrefix(fmt.Sprintf("192.0.2.%d/24", number)))
		product.Must(t, os.WriteFile(gateway.Path("gossip.key"), []byte(base64.StdEncoding.EncodeToString(gossipKey)), 0o600))
		priority, useForwardedHeaders := 200, false
		if number == 2 {
			// Only the second host trusts the client's X-Forwarded-* headers, as if the client were a load balancer.
			priority, useForwardedHeaders = 100, true
		}
		// The timeouts are long, so that a busy machine does not cause a failover.
		gateway.Configure(fmt.Sprintf(`listeners: {http: ["0.0.0.0:80"], https: ["0.0.0.0:443"]}
gossip: {host: edge%d, peers: [192.0.2.1, 192.0.2.2], keyFile: %q}
vip: {interface: eth0, addresses: [%s], priority: %d, preemptDelay: 0s, realtime: false, misses: 60, proxyTimeout: 10s}
trustedProxies: [192.0.2.200/32]
useForwardedHeaders: %t`,
			number, gateway.Path("gossip.key"), vip, priority, useForwardedHeaders))
		if other := os.Getenv("HEADGATE_TEST_FIRST_HOST"); other != "" && number == 1 {
			gateway.Binary = other // another release, to test logins in the middle of an upgrade
		}
		gateway.Write("all.yaml", manifests...)
		product.Must(t, host.Do(func() error { gateway.Start(); return nil }))
		product.RunWith(t, host.Start, gateway.Command("vip", "run"), gateway.Dir)
		l.hosts = append(l.hosts, gateway)
	}
	for _, address := range []string{"192.0.2.1", "192.0.2.2"} {
		for _, page := range []string{
			wikiURL + "/app", wikiURL + "/x", shopURL + "/admin", shopURL + "/static", "http://wrong.example.com/", "http://a.teams.example.com/app",
		} {
			product.Eventually(t, func() error { return l.newBrowser(address).checkStatus(page, http.StatusSeeOther) })
		}
	}
	product.Eventually(t, func() error { return l.checkVIPServedBy("192.0.2.1") })
	return l
}

func buildManifests(t *testing.T, providerCA string) []string {
	return []string{
		strings.NewReplacer("ISSUER", issuer, "CLIENT-SECRET", clientSecret).Replace(product.Read(t, "testdata/wiki.yaml")),
		product.Class("headgate"), product.Service{Name: "wiki", Namespace: "wiki"}.At(backendAddress),
		product.Service{Name: "web", Namespace: "platform"}.At(backendAddress),
		product.TLSSecret("wiki-tls, namespace: wiki", testcert.Issue(nil, "wiki", "wiki.example.com")),
		fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {name: provider, namespace: platform}, data: {ca.crt: %q}}", providerCA),
		strings.ReplaceAll(product.Read(t, "testdata/objects.yaml"), "ISSUER", issuer),
	}
}

func (l *lab) startServer(t *testing.T, address string, handler http.HandlerFunc) {
	var listener net.Listener
	product.Must(t, l.client.Do(func() (err error) {
		listener, err = net.Listen("tcp", address)
		return err
	}))
	server := &http.Server{Handler: handler}
	go func() { _ = server.Serve(listener) }() // it ends with Close
	t.Cleanup(func() { _ = server.Close() })
}

func (l *lab) startBackend(t *testing.T) {
	l.startServer(t, backendAddress, func(w http.ResponseWriter, r *http.Request) {
		edge, _, _ := net.SplitHostPort(r.RemoteAddr)
		w.Header().Set("Content-Type", "text/plain")
		_ = json.NewEncoder(w).Encode(backendEcho{
			Target: r.RequestURI, User: r.Header.Get("X-User"), Cookie: strings.Join(r.Header.Values("Cookie"), "; "), Edge: edge,
		})
	})
}

// startProvider starts the identity provider, and returns its CA certificate.
func (l *lab) startProvider(t *testing.T) string {
	cmd := exec.Command("../../../bin/testprovider", strings.TrimPrefix(issuer, "https://"), wikiURL+callbackPath,
		"https://shop.example.com"+callbackPath,
		"http://wiki.example.com"+callbackPath, "http://shop.example.com"+callbackPath, "http://wrong.example.com"+callbackPath,
		"http://a.teams.example.com"+callbackPath)
	var log testlog.Buffer
	cmd.Stderr = &log
	input, err := cmd.StdinPipe()
	product.Must(t, err)
	output, err := cmd.StdoutPipe()
	product.Must(t, err)
	product.Must(t, l.client.Start(cmd))
	t.Cleanup(func() {
		_ = input.Close()
		if err := cmd.Wait(); err != nil || t.Failed() {
			t.Logf("the provider: %v\n%s", err, &log)
		}
	})
	var started struct{ CA string }
	product.Must(t, json.NewDecoder(output).Decode(&started))
	return started.CA
}

func (l *lab) configureProvider(t *testing.T, settings string) (c providerCounters) {
	t.Helper()
	// The browser needs no gateway address here, because it connects directly to the IP address in the provider's URL.
	got, err := l.newBrowser("").send(http.MethodPost, issuer+"/control", settings, "Content-Type: application/json")
	product.Must(t, err)
	product.Must(t, got.Decode(&c))
	return c
}

// checkVIPServedBy returns an error unless a request to the VIP passes through the edge host at edgeIP. /app/healthz needs no login.
func (l *lab) checkVIPServedBy(edgeIP string) error {
	got, err := l.newBrowser(vip).send(http.MethodGet, wikiURL+"/app/healthz", "")
	if err == nil && parseEcho(got).Edge != edgeIP {
		return fmt.Errorf("the VIP is not served by %s: %d %s", edgeIP, got.Status, got.Body)
	}
	return err
}

// failOverToSecondHost moves the VIP to the second host. It then stops the first host, which would keep serving its open connections.
func (l *lab) failOverToSecondHost() error {
	defer l.hosts[0].Stop()
	return product.Poll(product.WaitTimeout, func() error {
		drainOutput := l.hosts[0].Output("drain") // retried, because on a busy machine the other host may not be ready
		if err := l.checkVIPServedBy("192.0.2.2"); err != nil {
			return fmt.Errorf("%w; drain says %s", err, drainOutput)
		}
		return nil
	})
}
