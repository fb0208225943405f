package migration

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// visit is a URL that the simulated clients request. The embedded value holds the expected status and pod name.
type visit struct {
	url string
	kind
}

// siteVisits returns one visit for each Ingress of the test cluster.
func siteVisits() (visits []visit) {
	for i := range ofEachKind {
		for _, k := range kinds {
			visits = append(visits, visit{strings.Replace(k.request, "HOST", k.host(i), 1), k})
		}
	}
	return visits
}

// clients generates load while a test migrates from an old gateway to headgate. It repeats its visits over keepalive connections, and
// records every failure. Like real clients, it follows a (simulated) DNS record from the old address to the new one.
type clients struct {
	class  class
	visits []visit
	stop   func()

	mu       sync.Mutex // guards the fields below
	dns      string     // the gateway address that new requests use
	sent     int
	answered map[string]int // finished requests by gateway address
	open     map[string]int // unfinished requests by gateway address
	failures []string
}

func startClients(t *testing.T, of class) *clients { return startVisits(t, of, siteVisits()) }

func startVisits(t *testing.T, of class, visits []visit) *clients {
	c := &clients{class: of, visits: visits, dns: of.oldAddress, answered: map[string]int{}, open: map[string]int{}}
	transports := map[string]*http.Transport{
		of.oldAddress: httpclient.To(of.oldAddress).Transport(), of.newAddress: httpclient.To(of.newAddress).Transport(),
	}
	ctx, cancel := context.WithCancel(t.Context())
	var group sync.WaitGroup
	for range 4 {
		group.Go(func() {
			for ctx.Err() == nil {
				c.ask(transports)
				time.Sleep(20 * time.Millisecond) // at most 200 requests per second in total, to leave CPU time for other tests
			}
		})
	}
	c.stop = func() {
		cancel()
		group.Wait()
		for _, transport := range transports {
			transport.CloseIdleConnections()
		}
	}
	t.Cleanup(c.stop)
	return c
}

func (c *clients) ask(transports map[string]*http.Transport) {
	c.mu.Lock()
	address, n := c.dns, c.sent
	c.sent++
	c.open[address]++
	c.mu.Unlock()
	v := c.visits[n%len(c.visits)]
	v.name = c.class.prefix + v.name // the response must come from a pod of this IngressClass
	err := get(transports[address], v.url, v.kind)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.answered[address]++
	c.open[address]--
	if err != nil {
		c.failures = append(c.failures, fmt.Sprintf("%s at %s: %v", v.url, address, err))
	}
}

// checkResponse requests a URL, and checks the status, the pod's name at the start of the body, and the TLS certificate.
func get(transport *http.Transport, url string, k kind) error {
	response := httpclient.Client{}.Do(context.Background(), httpclient.Request{URL: url, Via: transport})
	switch {
	case response.Err != nil:
		return response.Err
	case response.Status != k.status || k.status == http.StatusOK && !strings.HasPrefix(response.Body, k.name+" "):
		return fmt.Errorf("status %d: %q", response.Status, response.Body)
	case k.tls:
		return response.TLS.PeerCertificates[0].VerifyHostname(response.Request.URL.Host)
	}
	return nil
}

// switchDNSTo sends new requests to the address. It waits until each visit has been made there twice, and no request is in flight at
// the other address.
func (c *clients) moveTo(t *testing.T, address string) {
	t.Helper()
	c.mu.Lock()
	c.dns = address
	goal := c.answered[address] + 2*len(c.visits)
	c.mu.Unlock()
	product.Until(t, "the clients use "+address, func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.answered[address] >= goal && c.open[c.class.oldAddress]+c.open[c.class.newAddress] == c.open[address]
	})
}

// finish stops the clients. The test fails if any request has failed.
func (c *clients) finish(t *testing.T) {
	t.Helper()
	c.stop()
	t.Logf("class %s: %d of %d requests failed; by gateway: %v", c.class.name, len(c.failures), c.sent, c.answered)
	if len(c.failures) > 0 {
		t.Errorf("the first failures:\n%s", strings.Join(c.failures[:min(10, len(c.failures))], "\n"))
	}
}
