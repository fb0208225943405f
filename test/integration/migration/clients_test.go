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

// visit is a request of the clients, and the response that they expect.
type visit struct {
	url string
	kind
}

// siteVisits has one request for each Ingress of the site.
func siteVisits() (visits []visit) {
	for i := range ofEachKind {
		for _, k := range kinds {
			visits = append(visits, visit{strings.Replace(k.request, "HOST", k.host(i), 1), k})
		}
	}
	return visits
}

// clients make all visits in turn, over kept connections to the address that DNS gives them.
type clients struct {
	class  class
	visits []visit
	stop   func()

	mu       sync.Mutex // guards what follows
	dns      string
	sent     int
	answered map[string]int // by address
	open     map[string]int // likewise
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
				time.Sleep(20 * time.Millisecond) // 200 requests a second leave the CPU to other tests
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
	v.name = c.class.prefix + v.name // the pod of this class must answer
	err := get(transports[address], v.url, v.kind)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.answered[address]++
	c.open[address]--
	if err != nil {
		c.failures = append(c.failures, fmt.Sprintf("%s at %s: %v", v.url, address, err))
	}
}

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

// moveTo changes DNS, and waits until the clients have made each visit there twice, and have no request open elsewhere.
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
