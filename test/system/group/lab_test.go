// Package group_test checks that a group of edge hosts behaves like one gateway. The hosts share rate limits, sessions and traffic
// statistics, and the healthiest host holds their virtual IP address (VIP).
package group_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"headgate/api/admin"
	"headgate/test/kit/hosts"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

func TestMain(m *testing.M) {
	needs.OrSkipPackage(needs.Root())
	os.Exit(product.Isolate(m.Run, product.Headgate))
}

const (
	podPort = 7000
	quota   = 1_000_000 // requests per client and month; so high that the tests can use it as a counter
	// settings is added to the headgate.yaml of each host. The hosts trust X-Forwarded-For, so that one test process can simulate many client
	// IPs.
	settings = `trustedProxies: [10.77.0.0/16]
useForwardedHeaders: true
sslRedirect: false
limitScope: group
tls: {sessionTickets: true}`
)

// lab is a test network with running edge hosts and two pods.
type lab struct {
	*hosts.Lab
	t           *testing.T
	hosts       []*hosts.Host
	pods        []string // "IP:port" of each pod, which is also the body of its responses
	clientCount atomic.Uint32
}

// newLab starts the hosts. It returns once they all serve the test Ingresses and have exchanged their state with each other.
func newLab(t *testing.T, hostCount int) *lab {
	t.Parallel()
	l := &lab{Lab: hosts.New(t), t: t}
	for _, lastOctet := range []byte{hosts.TestProcessIP, hosts.SecondTestProcessIP} {
		pod := l.Listen(lastOctet, podPort)
		l.pods = append(l.pods, pod.Addr().String())
		go func() {
			_ = http.Serve(pod, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, pod.Addr().String()) }))
		}()
	}
	l.hosts = l.Start(hostCount, settings)
	l.writeManifests("site.yaml", product.Class("edge"), product.Service{Name: "app"}.At(l.pods...),
		product.TLSSecret("site", testcert.Issue(nil, "site", "*.example.com")),
		rateLimitedIngress("quota", fmt.Sprintf("{requests: %d, per: month, scope: group}", quota)),
		rateLimitedIngress("rate", "{requests: 2, per: minute, scope: group}"),
		rateLimitedIngress("own", "{requests: 2, per: month}"), // without a scope, each host counts on its own
		ingress("annotated", "app", `limit-rpm: "1"`, `limit-burst-multiplier: "1"`),
		ingress("cookie", "app", "affinity: cookie"),
		ingress("persistent", "app", "affinity: cookie", "affinity-mode: persistent"),
		ingress("hash", "app", "upstream-hash-by: $remote_addr"))
	for _, h := range l.hosts {
		h.Await(t, "it knows the others", func(s admin.Status) bool {
			allOthersHaveReported := s.Group.Compared == hostCount-1
			noHostLags := len(s.Group.Replication.ErrorsByHost) == 0
			return allOthersHaveReported && noHostLags
		})
	}
	return l
}

func (l *lab) writeManifests(name string, manifests ...string) {
	for _, h := range l.hosts {
		h.Write(name, manifests...)
	}
	for _, h := range l.hosts {
		h.Settle(l.t)
	}
}

// ingress returns an Ingress for NAME.example.com. Annotations that do not start with "headgate.io/" get the prefix of ingress-nginx.
func ingress(name, service string, annotations ...string) string {
	for i, a := range annotations {
		if !strings.HasPrefix(a, "headgate.io/") {
			annotations[i] = "nginx.ingress.kubernetes.io/" + a
		}
	}
	return fmt.Sprintf(`apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: %[1]s, annotations: {%[3]s}}
spec:
  ingressClassName: edge
  tls: [{secretName: site, hosts: [%[1]s.example.com]}]
  rules: [{host: %[1]s.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: %[2]s, port: {number: 80}}}}]}}]
`, name, service, strings.Join(annotations, ", "))
}

func rateLimitedIngress(name, limit string) string {
	return fmt.Sprintf("{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {name: %s}, spec: {limits: [%s]}}\n---\n",
		name, limit) +
		ingress(name, "app", "headgate.io/policies: "+name)
}

// client is a simulated HTTP client with a unique IP address, so that it starts with unused limits.
type client struct {
	t             *testing.T
	ip            string
	cookie        string
	tls           *tls.Config // nil for plain HTTP
	quotaRequests int         // the number of requests that it has sent to the Ingress "quota"
}

func (l *lab) newClient() *client {
	n := l.clientCount.Add(1)
	return &client{t: l.t, ip: netip.AddrFrom4([4]byte{198, 18, byte(n >> 8), byte(n)}).String()}
}

func (c *client) get(server netip.Addr, name string) httpclient.Response {
	c.t.Helper()
	scheme := "http://"
	if c.tls != nil {
		scheme = "https://"
	}
	return httpclient.To(server.String()).Do(c.t.Context(), httpclient.Request{
		URL: scheme + name + ".example.com/", Header: []string{"X-Forwarded-For: " + c.ip, "Cookie: " + c.cookie}, TLS: c.tls,
	}).Must(c.t)
}

// useQuota sends requests to the Ingress "quota". It returns the client's total usage, as the last response reports it.
func (c *client) useQuota(server netip.Addr, requests int) (used int) {
	c.t.Helper()
	for range requests {
		response := c.get(server, "quota")
		remaining, err := strconv.Atoi(response.Header.Get("RateLimit-Remaining"))
		if err != nil || response.Status != http.StatusOK {
			c.t.Fatalf("%s answers %s, %v", server, response, response.Header)
		}
		c.quotaRequests++
		used = quota - remaining
	}
	return used
}

// awaitCountedBy waits until each host in turn has counted all of the client's quota requests. Asking a host takes one more such request.
// The test fails if a host counts too many.
func (c *client) awaitCountedBy(group ...*hosts.Host) {
	c.t.Helper()
	for _, h := range group {
		product.Eventually(c.t, func() error {
			switch used := c.useQuota(h.Address, 1); {
			case used > c.quotaRequests:
				c.t.Fatalf("%s has counted %d of %d requests", h.Name, used, c.quotaRequests)
			case used < c.quotaRequests:
				return fmt.Errorf("%s has counted %d of %d requests", h.Name, used, c.quotaRequests)
			}
			return nil
		})
	}
}
