// Package acceptance runs the product as its user does: the headgate binary with a real nginx of its own, a
// folder of manifests that changes, and requests from outside. Each case states what is configured, what is
// asked and what must come back.
package acceptance

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"headgate/sync/api/admin"
	"headgate/test/kit/product"
	"headgate/test/kit/seed"
)

func TestMain(m *testing.M) { os.Exit(product.Isolate(m.Run, product.Headgate)) }

// gateway is one running headgate with its proxy.
type gateway struct {
	*product.Gateway
	owner  *testing.T // the test that started it
	t      *testing.T // the case that is running
	echoes map[string]*echo
	dns    *nameServer
}

// start runs headgate with the usual configuration, extra top-level keys in YAML, and variables of its environment.
func start(t *testing.T, extra string, variables ...string) *gateway {
	t.Helper()
	g := &gateway{owner: t, t: t, echoes: map[string]*echo{}, dns: startNameServer(t)}
	g.Gateway = product.NewGateway(t, fmt.Sprintf("dns: {servers: [%q]}\n%s", g.dns.address, extra))
	g.Env = append(g.Env, variables...)
	g.Start()
	g.Await(t, "the daemon is ready", func(s admin.Status) bool { return s.Ready })
	return g
}

// scene runs a subtest whose failures the gateway's helpers report.
func (g *gateway) scene(name string, run func(t *testing.T)) {
	g.owner.Run(name, func(t *testing.T) {
		g.t = t
		defer func() { g.t = g.owner }()
		run(t)
	})
}

// scenes runs cases one after the other. The seed sets their order, so a case that depends on the one before fails in each run or in none.
func (g *gateway) scenes(cases map[string]func(*testing.T, *gateway)) {
	for _, name := range seed.Keys(g.owner, cases) {
		g.scene(name, func(t *testing.T) { cases[name](t, g) })
	}
}

// apply replaces the manifests of the case, and returns once they are in force.
func (g *gateway) apply(manifests string) {
	g.t.Helper()
	g.Write("case.yaml", join(g.expand(manifests), product.Class("edge")))
	g.Settle(g.t)
}

// await polls until ok holds; the deadline is far beyond any time that a healthy gateway needs, and below the proxy's
// time-outs of a minute, which must not be what makes ok hold.
func (g *gateway) await(what string, ok func() bool, seen ...any) {
	g.t.Helper()
	product.Within(g.t, 45*time.Second, func() error {
		if !ok() {
			return fmt.Errorf("%s; last seen: %+v; problems: %v", what, seen, g.Status(g.t).Problems)
		}
		return nil
	})
}

// request is one question to the gateway.
type request struct {
	url    string // http://host/path or https://host/path; the host never goes through DNS
	method string // "" is GET
	body   string
	header []string
	sni    string // "" is the URL's host
	maxTLS uint16
}

// answer is what came back; echoed is what the backend says that it was asked.
type answer struct {
	status int
	header http.Header
	body   string
	echoed echoed
	leaf   string // common name of the certificate that was shown
}

func (g *gateway) try(r request) (answer, error) {
	method := r.method
	if method == "" {
		method = http.MethodGet
	}
	req, err := http.NewRequestWithContext(context.Background(), method, r.url, strings.NewReader(r.body))
	if err != nil {
		return answer{}, fmt.Errorf("make request %s: %w", r.url, err)
	}
	for _, h := range r.header {
		name, value, _ := strings.Cut(h, ": ")
		if name == "Host" {
			req.Host = value
			continue
		}
		req.Header.Add(name, value)
	}
	sni := r.sni
	if sni == "" {
		sni = req.URL.Hostname()
	}
	transport := &http.Transport{
		DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			to := g.HTTP
			if req.URL.Scheme == "https" {
				to = g.HTTPS
			}
			return (&net.Dialer{Timeout: 5 * time.Second}).DialContext(ctx, network, to)
		},
		TLSClientConfig:   &tls.Config{InsecureSkipVerify: true, ServerName: sni, MinVersion: tls.VersionTLS10, MaxVersion: r.maxTLS}, //nolint:gosec // the certificate is looked at, not trusted
		DisableKeepAlives: true, ExpectContinueTimeout: 10 * time.Second,
	}
	client := &http.Client{
		Transport: transport, Timeout: 30 * time.Second,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	res, err := client.Do(req)
	if err != nil {
		return answer{}, fmt.Errorf("%s %s: %w", method, r.url, err)
	}
	defer func() { _ = res.Body.Close() }()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		return answer{}, fmt.Errorf("read the answer of %s: %w", r.url, err)
	}
	a := answer{status: res.StatusCode, header: res.Header, body: string(body)}
	if strings.HasPrefix(res.Header.Get("Content-Type"), "application/json") {
		if err := json.Unmarshal(body, &a.echoed); err != nil {
			return answer{}, fmt.Errorf("decode the echo of %s: %w", r.url, err)
		}
	}
	if res.TLS != nil && len(res.TLS.PeerCertificates) > 0 {
		a.leaf = res.TLS.PeerCertificates[0].Subject.CommonName
	}
	return a, nil
}

func (g *gateway) ask(r request) answer {
	g.t.Helper()
	a, err := g.try(r)
	product.Must(g.t, err)
	return a
}

// wants asks for a URL and compares "status", or "status backend" with what comes back.
func (g *gateway) wants(url, want string, header ...string) answer {
	g.t.Helper()
	a := g.ask(request{url: url, header: header})
	got := fmt.Sprint(a.status)
	if a.echoed.Name != "" {
		got += " " + a.echoed.Name
	}
	if got != want {
		g.t.Errorf("GET %s %q: got %q, want %q (body %q); problems %v", url, header, got, want, a.body, g.Status(g.t).Problems)
	}
	return a
}

// nameServer answers A queries from a table that a test may change; everything else does not exist.
type nameServer struct {
	address string
	records atomic.Pointer[map[string]string]
}

func startNameServer(t *testing.T) *nameServer {
	t.Helper()
	packets, err := net.ListenPacket("udp", "127.0.0.1:0")
	product.Must(t, err)
	n := &nameServer{address: packets.LocalAddr().String()}
	n.records.Store(&map[string]string{})
	server := &dns.Server{PacketConn: packets, Handler: dns.HandlerFunc(n.answer)}
	go func() { _ = server.ActivateAndServe() }()
	t.Cleanup(func() { _ = server.Shutdown() })
	return n
}

func (n *nameServer) answer(w dns.ResponseWriter, question *dns.Msg) {
	reply := new(dns.Msg).SetReply(question)
	address, known := (*n.records.Load())[question.Question[0].Name]
	switch {
	case !known:
		reply.Rcode = dns.RcodeNameError
	case question.Question[0].Qtype == dns.TypeA:
		reply.Answer = []dns.RR{&dns.A{
			Hdr: dns.RR_Header{Name: question.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 1},
			A:   net.ParseIP(address),
		}}
	}
	_ = w.WriteMsg(reply)
}
