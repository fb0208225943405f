package episodes

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"headgate/internal/retry"
	"headgate/test/kit/netns"
)

// request is sent with the Host header SITE.NAMESPACE.test, and with TLS to port 443. With UDP, it has only an address.
type request struct {
	address               netip.AddrPort
	toInternalVIP, toPool bool
	isUDP                 bool
	site, namespace       string
	path, password        string
}

func (r request) host() string { return r.site + "." + r.namespace + ".test" }

func (r request) usesTLS() bool { return r.address.Port() == 443 }

func (r request) String() string {
	if r.isUDP {
		return "udp://" + r.address.String()
	}
	return fmt.Sprintf("%s %s%s with the password %q", r.address, r.host(), r.path, r.password)
}

type answer struct {
	request
	at      time.Time
	outcome string
}

// variants returns all requests to one address and port.
func (r request) variants() (all []request) {
	if r.isUDP {
		return []request{r}
	}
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
			for _, port := range []uint16{80, 443} {
				all = append(all, request{address: netip.AddrPortFrom(ip, port), toInternalVIP: number == internalVIPNumber})
			}
		}
	}
	return all
}

// connection sends requests over one connection for as long as that works.
type connection struct {
	client  *netns.Namespace
	timeout time.Duration
	conn    net.Conn
	// isSettled requires the right certificate of all sites. Otherwise that of a new Ingress may not have been read yet.
	isSettled bool
	// fixedPort is the source port of a client that loses power instead of closing its connections, or 0.
	fixedPort int
}

func (c *connection) close() {
	if c.conn != nil && c.fixedPort != 0 {
		_ = netns.Vanish(c.conn)
	} else if c.conn != nil {
		_ = c.conn.Close()
	}
	c.conn = nil
}

func (c *connection) ask(ctx context.Context, r request) (outcome string) {
	if r.isUDP {
		return c.askByUDP(ctx, r)
	}
	if secure, isTLS := c.conn.(*tls.Conn); isTLS && secure.ConnectionState().ServerName != r.host() {
		c.close()
	}
	status, body, err := c.exchange(ctx, r)
	switch {
	case err != nil:
		c.close()
		return noAnswer
	case r.usesTLS() && !c.hasFittingCertificate(r, status):
		return wrongCertificate
	case status == http.StatusOK:
		return body
	case status == http.StatusBadGateway || status == http.StatusGatewayTimeout:
		return noAnswer
	case status == http.StatusInternalServerError || status == http.StatusServiceUnavailable:
		return closed
	}
	return strconv.Itoa(status)
}

func (c *connection) hasFittingCertificate(r request, status int) bool {
	names := c.conn.(*tls.Conn).ConnectionState().PeerCertificates[0].DNSNames
	if slices.Contains(names, r.host()) {
		return true
	}
	isOfAnotherSite := slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, ".test") })
	mustBeItsOwn := status == http.StatusOK && (c.isSettled || r.namespace == steady)
	return !isOfAnotherSite && !mustBeItsOwn
}

// udpTagBytes is the length of a datagram to a pod, which repeats it in its answer.
const udpTagBytes = 8

// askByUDP keeps its socket after a loss, as real clients do.
func (c *connection) askByUDP(ctx context.Context, r request) (outcome string) {
	if c.conn == nil {
		conn, err := c.client.Dial(ctx, "udp", r.address.String())
		if err != nil {
			return noAnswer
		}
		c.conn = conn
	}
	tag, reply := binary.BigEndian.AppendUint64(nil, uint64(time.Now().UnixNano())), make([]byte, 100)
	_ = c.conn.SetDeadline(time.Now().Add(c.timeout)) // A closed socket also fails below.
	for _, err := c.conn.Write(tag); err == nil; {
		var n int
		n, err = c.conn.Read(reply)
		if text, isCurrent := bytes.CutPrefix(reply[:n], tag); isCurrent {
			return string(text)
		}
	}
	return noAnswer
}

func (c *connection) exchange(ctx context.Context, r request) (status int, body string, err error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	if c.conn == nil {
		if c.fixedPort != 0 {
			c.conn, err = c.dialFromFixedPort(ctx, r.address.String())
		} else {
			c.conn, err = c.client.Dial(ctx, "tcp", r.address.String())
		}
		if err != nil {
			return 0, "", err
		}
		if r.usesTLS() {
			c.conn = withTLS(c.conn, r)
		}
	}
	_ = c.conn.SetDeadline(time.Now().Add(c.timeout)) // A closed connection also fails below.
	out, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+r.host()+r.path, nil)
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

// withTLS accepts any certificate, so that a wrong one is an answer that can be judged.
func withTLS(conn net.Conn, r request) net.Conn {
	return tls.Client(conn, &tls.Config{ServerName: r.host(), InsecureSkipVerify: true})
}

// clients keeps asking at every address, including the free ones of the pool, so that it sees their first and their last packet.
type clients struct {
	cancel   context.CancelFunc
	running  sync.WaitGroup
	mu       sync.Mutex // guards the fields below
	answers  []answer
	sessions []session
}

func (l *lab) startClients() *clients {
	ctx, cancel := context.WithCancel(l.t.Context())
	c := &clients{cancel: cancel}
	startFrom := func(fixedPort int, destination request, pause time.Duration) {
		random := rand.New(rand.NewPCG(l.random.Uint64(), 0))
		conn := &connection{client: l.network.Client, timeout: time.Second, fixedPort: fixedPort}
		c.running.Go(func() { c.keepAsking(ctx, conn, destination, pause, random) })
	}
	start := func(destination request, pause time.Duration) { startFrom(0, destination, pause) }
	fixedPort := 20000 // below the ports that the kernel assigns
	for _, destination := range l.ingressDestinations() {
		pause := 100 * time.Millisecond
		if destination.usesTLS() { // Most of these requests need a handshake.
			pause *= 3
		}
		start(destination, pause)
	}
	l.startSessions(ctx, c)
	for number := range poolSize {
		for _, ip := range l.shared(firstPoolNumber + number) {
			start(request{address: netip.AddrPortFrom(ip, 80), toPool: true}, 150*time.Millisecond)
			start(request{address: netip.AddrPortFrom(ip, pick(l.random, uint16(7000), extraGatewayPort)), toPool: true}, time.Second)
			start(request{address: netip.AddrPortFrom(ip, pick(l.random, uint16(80), 7000)), toPool: true, isUDP: true}, 300*time.Millisecond)
			for _, port := range []uint16{80, 7000} {
				fixedPort++
				startFrom(fixedPort, request{address: netip.AddrPortFrom(ip, port), toPool: true}, time.Second)
			}
		}
	}
	return c
}

func (c *clients) keepAsking(ctx context.Context, conn *connection, destination request, pause time.Duration, random *rand.Rand) {
	defer conn.close()
	variants := destination.variants()
	// On the address of a Gateway or Service, the site that always works shows best whether Ingresses are served there.
	if destination.toPool && !destination.isUDP {
		destination.site, destination.namespace, destination.path = "web", steady, "/"
		variants = append(variants, slices.Repeat([]request{destination}, len(variants))...)
	}
	for retry.Sleep(ctx, pause) {
		r := pick(random, variants...)
		outcome := conn.ask(ctx, r)
		c.mu.Lock()
		c.answers = append(c.answers, answer{r, time.Now(), outcome})
		c.mu.Unlock()
		if !r.isUDP && random.IntN(20) == 0 {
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
