// Package acceptance runs the product as its user does: the headgate binary with a real nginx of its own, a
// folder of manifests that changes, and requests from outside. Each case states what is configured, what is
// asked and what must come back.
package acceptance

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"headgate/api/admin"
	"headgate/test/kit/backend"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/seed"
)

func TestMain(m *testing.M) { os.Exit(product.Isolate(m.Run, product.Headgate)) }

// gateway is one running headgate with its proxy.
type gateway struct {
	*product.Gateway
	owner  *testing.T // the test that started it
	t      *testing.T // the case that is running
	echoes map[string]*backend.Backend
	dns    *nameServer
}

// start runs headgate with the usual configuration, extra top-level keys in YAML, and variables of its environment.
func start(t *testing.T, extra string, variables ...string) *gateway {
	t.Helper()
	return startWithFiles(t, nil, extra, variables...)
}

// startWithFiles is like start, but writes manifests first. They are given by the names of their files.
func startWithFiles(t *testing.T, files map[string]string, extra string, variables ...string) *gateway {
	t.Helper()
	g := &gateway{owner: t, t: t, echoes: map[string]*backend.Backend{}, dns: startNameServer(t)}
	g.Gateway = product.NewGateway(t, fmt.Sprintf("dns: {servers: [%q]}\n%s", g.dns.address, extra))
	g.Env = append(g.Env, variables...)
	for name, text := range files {
		g.Write(name, text)
	}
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

// try sends a request that may fail. After a failure, the response is empty.
func (g *gateway) try(r httpclient.Request) (httpclient.Response, error) {
	client := g.HTTPClient()
	client.Gzip = true
	client.Timeout = 30 * time.Second // shorter than the proxy's own timeouts
	got := client.Do(context.Background(), r)
	if got.Err == nil && strings.HasPrefix(got.Header.Get("Content-Type"), "application/json") && !json.Valid([]byte(got.Body)) {
		got.Err = fmt.Errorf("the body is not valid JSON: %q", got.Body)
	}
	if got.Err != nil {
		return httpclient.Response{}, fmt.Errorf("request to %s: %w", r.URL, got.Err)
	}
	return got, nil
}

func (g *gateway) ask(r httpclient.Request) httpclient.Response {
	g.t.Helper()
	a, err := g.try(r)
	product.Must(g.t, err)
	return a
}

// wants asks for a URL and compares "status", or "status backend" with what comes back.
func (g *gateway) wants(url, want string, header ...string) httpclient.Response {
	g.t.Helper()
	a := g.ask(httpclient.Request{URL: url, Header: header})
	got := fmt.Sprint(a.Status)
	if a.Echo.Name != "" {
		got += " " + a.Echo.Name
	}
	if got != want {
		g.t.Errorf("GET %s %q: got %q, want %q (body %q); problems %v", url, header, got, want, a.Body, g.Status(g.t).Problems)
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
