package episodes

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"time"

	"headgate/internal/retry"
	"headgate/test/kit/netns"
)

// request is sent with the Host header SITE.NAMESPACE.test.
type request struct {
	address               netip.AddrPort
	toInternalVIP, toPool bool
	site, namespace       string
	path, password        string
}

func (r request) String() string {
	return fmt.Sprintf("%s %s.%s.test%s with the password %q", r.address, r.site, r.namespace, r.path, r.password)
}

type answer struct {
	request
	at      time.Time
	outcome string
}

// variants returns all requests to one address and port.
func (r request) variants() (all []request) {
	for _, r.namespace = range namespaces() {
		for _, r.password = range []string{"", "one", "two"} {
			for _, target := range [][2]string{{"web", "/"}, {"web", "/admin"}, {"route", "/"}} {
				r.site, r.path = target[0], target[1]
				all = append(all, r)
			}
		}
	}
	return all
}

func (l *lab) ingressDestinations() (all []request) {
	for _, number := range []int{publicVIPNumber, internalVIPNumber} {
		for _, ip := range l.shared(number) {
			all = append(all, request{address: netip.AddrPortFrom(ip, 80), toInternalVIP: number == internalVIPNumber})
		}
	}
	return all
}

// connection sends requests over one connection for as long as that works.
type connection struct {
	client  *netns.Namespace
	timeout time.Duration
	conn    net.Conn
}

func (c *connection) close() {
	if c.conn != nil {
		_ = c.conn.Close()
		c.conn = nil
	}
}

func (c *connection) ask(ctx context.Context, r request) (outcome string) {
	status, body, err := c.exchange(ctx, r)
	switch {
	case err != nil:
		c.close()
		return noAnswer
	case status == http.StatusOK:
		return body
	case status == http.StatusBadGateway || status == http.StatusGatewayTimeout:
		return noAnswer
	case status == http.StatusInternalServerError || status == http.StatusServiceUnavailable:
		return closed
	}
	return strconv.Itoa(status)
}

func (c *connection) exchange(ctx context.Context, r request) (status int, body string, err error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	if c.conn == nil {
		if c.conn, err = c.client.Dial(ctx, "tcp", r.address.String()); err != nil {
			return 0, "", err
		}
	}
	_ = c.conn.SetDeadline(time.Now().Add(c.timeout)) // A closed connection also fails below.
	out, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+r.site+"."+r.namespace+".test"+r.path, nil)
	if err != nil {
		return 0, "", err
	}
	if r.password != "" {
		out.SetBasicAuth("user", r.password)
	}
	if err := out.Write(c.conn); err != nil {
		return 0, "", err
	}
	response, err := http.ReadResponse(bufio.NewReader(c.conn), out)
	if err != nil {
		return 0, "", err
	}
	defer func() { _ = response.Body.Close() }()
	text, err := io.ReadAll(response.Body)
	return response.StatusCode, string(text), err
}

// clients keeps asking at every address, including the free ones of the pool, so that it sees their first and their last packet.
type clients struct {
	cancel  context.CancelFunc
	running sync.WaitGroup
	mu      sync.Mutex // guards answers
	answers []answer
}

func (l *lab) startClients() *clients {
	ctx, cancel := context.WithCancel(l.t.Context())
	c := &clients{cancel: cancel}
	start := func(destination request, pause time.Duration) {
		random := rand.New(rand.NewPCG(l.random.Uint64(), 0))
		c.running.Go(func() { c.keepAsking(ctx, l.network.Client, destination, pause, random) })
	}
	for _, destination := range l.ingressDestinations() {
		start(destination, 100*time.Millisecond)
	}
	for number := range poolSize {
		for _, ip := range l.shared(firstPoolNumber + number) {
			start(request{address: netip.AddrPortFrom(ip, 80), toPool: true}, 150*time.Millisecond)
			start(request{address: netip.AddrPortFrom(ip, pick(l.random, uint16(7000), extraGatewayPort)), toPool: true}, time.Second)
		}
	}
	return c
}

func (c *clients) keepAsking(ctx context.Context, client *netns.Namespace, destination request, pause time.Duration, random *rand.Rand) {
	conn := connection{client: client, timeout: time.Second}
	defer conn.close()
	variants := destination.variants()
	// On the address of a Gateway or Service, the site that always works shows best whether Ingresses are served there.
	if destination.toPool {
		destination.site, destination.namespace, destination.path = "web", steady, "/"
		variants = append(variants, slices.Repeat([]request{destination}, len(variants))...)
	}
	for retry.Sleep(ctx, pause) {
		r := pick(random, variants...)
		outcome := conn.ask(ctx, r)
		c.mu.Lock()
		c.answers = append(c.answers, answer{r, time.Now(), outcome})
		c.mu.Unlock()
		if random.IntN(20) == 0 {
			conn.close()
		}
	}
}

// stop may be called again.
func (c *clients) stop() []answer {
	c.cancel()
	c.running.Wait()
	return c.answers
}
