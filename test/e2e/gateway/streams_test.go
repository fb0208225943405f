package gateway_test

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"net"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// startGreeter starts a TCP backend that greets each client with its name, and applies a Service for it. The backend uses TLS unless
// certificate is nil.
func (s *site) startGreeter(name string, certificate *tls.Certificate) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	product.Must(s.t, err)
	if certificate != nil {
		listener = tls.NewListener(listener, &tls.Config{Certificates: []tls.Certificate{*certificate}})
	}
	s.t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go func() {
				_, _ = io.WriteString(conn, name+"\n")
				_, _ = io.Copy(io.Discard, conn)
				_ = conn.Close()
			}()
		}
	}()
	s.applyService(name, listener.Addr())
}

// readGreeting connects to the Gateway and reports which backend responded. target is "<SNI name>:<port>", or ":<port>" for plain TCP.
// The result is one of:
//   - "db": the backend db responded over plain TCP.
//   - "db as edge": the backend db responded, and the client saw a certificate with the common name edge.
//   - "alert" or "closed": the connection ended with or without a TLS alert.
func (s *site) readGreeting(target string) string {
	s.awaitSync()
	serverName, port, _ := strings.Cut(target, ":")
	conn, err := net.Dial("tcp", s.address+":"+port)
	if err != nil {
		return "closed"
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(product.WaitTimeout))
	certificateSuffix := ""
	if serverName != "" {
		recordCertificate := func(state tls.ConnectionState) error {
			certificateSuffix = " as " + state.PeerCertificates[0].Subject.CommonName
			return nil
		}
		conn = tls.Client(conn, &tls.Config{ServerName: serverName, InsecureSkipVerify: true, VerifyConnection: recordCertificate})
		// If the connection is routed to the HTTP proxy by mistake, this malformed request makes nginx respond instead of waiting.
		_, _ = io.WriteString(conn, "? ? ?\n")
	}
	line, err := bufio.NewReader(conn).ReadString('\n')
	switch {
	case err == nil:
		return strings.TrimSpace(line) + certificateSuffix
	case strings.Contains(err.Error(), "remote error"):
		return "alert"
	}
	return "closed"
}

func (s *site) awaitGreetings(want map[string]string) {
	s.t.Helper()
	s.eventually(func() error {
		for target, greeting := range want {
			if got := s.readGreeting(target); got != greeting {
				return fmt.Errorf("%s: got %q, want %q", target, got, greeting)
			}
		}
		return nil
	})
}

// awaitVerbatimOutput repeats a headgate command until its output contains all the texts, with exactly their spacing.
func (s *site) awaitVerbatimOutput(command string, texts ...string) {
	s.t.Helper()
	s.eventually(func() error {
		out := s.Output(strings.Fields(command)...)
		for _, text := range texts {
			if !strings.Contains(out, text) {
				return fmt.Errorf("%s lacks %q:\n%s", command, text, out)
			}
		}
		return nil
	})
}

// applyTLSRoute attaches a TLSRoute to a listener of the Gateway "edge", or to all of its listeners if listener is "null".
func (s *site) applyTLSRoute(name, listener, hosts, backends string) {
	s.apply("route-"+name,
		fmt.Sprintf(`{kind: TLSRoute, metadata: {name: %s}, spec: {parentRefs: [{name: edge, sectionName: %s}], hostnames: [%s], rules: `+
			`[{backendRefs: [%s]}]}}`,
			name, listener, hosts, backends))
}

// TLS passthrough, TLS termination and HTTPS share port 443, and the SNI name selects the listener and the route. With passthrough,
// the client sees the certificate "pod". With termination, it sees "edge".
func TestTLSRoutes(t *testing.T) {
	s := newSite(t)
	s.startEchoBackends("web")
	s.startGreeter("plain", nil)
	s.startGreeter("one", testcert.Issue(nil, "pod", "pod"))
	s.startGreeter("two", testcert.Issue(nil, "pod", "pod"))
	s.applyTLSSecret("edge", testcert.Issue(nil, "edge", "*.sni.test"))
	s.applyGateway(`{name: wide, port: 443, protocol: TLS, hostname: "*.sni.test", tls: {mode: Passthrough}}`,
		`{name: idle, port: 443, protocol: TLS, hostname: "*.idle.sni.test", tls: {mode: Passthrough}}`,
		`{name: db, port: 443, protocol: TLS, hostname: db.sni.test, tls: {mode: Terminate, certificateRefs: [{name: edge}]}}`,
		`{name: web, port: 443, protocol: HTTPS, hostname: web.sni.test, tls: {certificateRefs: [{name: edge}]}}`,
		`{name: any, port: 8883, protocol: TLS, tls: {mode: Passthrough}}`)
	s.apply("web",
		`{kind: HTTPRoute, metadata: {name: web}, spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}}`)
	var manyHostnames []string
	for i := range 4096 {
		manyHostnames = append(manyHostnames, fmt.Sprintf("n%d.many.test", i))
	}
	s.applyTLSRoute("wide", "wide", `"*.test"`, `{name: one, port: 80}`)
	s.applyTLSRoute("narrow", "wide", `"*.b.sni.test", db.sni.test`, `{name: two, port: 80}`)
	s.applyTLSRoute("db", "db", `db.sni.test`, `{name: plain, port: 80}`)
	s.applyTLSRoute("many", "any", strings.Join(manyHostnames, ","), `{name: two, port: 80}`)
	s.applyTLSRoute("split", "any", `split.test`, `{name: one, port: 80, weight: 3}, {name: two, port: 80, weight: 0}, {name: gone, port: 80}`)
	s.awaitResponse(httpclient.Request{URL: "https://web.sni.test/"}, "web")
	s.awaitGreetings(map[string]string{
		"x.y.sni.test:443":     "one as pod",    // the route "wide"
		"x.y.b.sni.test:443":   "two as pod",    // The route "narrow" is more specific.
		"db.sni.test:443":      "plain as edge", // The listener "db" is chosen first, so "narrow" does not get this name.
		"x.idle.sni.test:443":  "closed",        // The listener "idle" matches best, and has no route.
		"other.test:443":       "closed",        // No listener has this name.
		"n4095.many.test:8883": "two as pod",
		"x.sni.test:8883":      "closed", // No route of this port has this name.
		"split.test:8883":      "one as pod",
	})
	// The route "split" gives "one" the weight 3, "two" the weight 0, and "gone" the default weight 1. The Service "gone" does not exist, but
	// it keeps its quarter of the connections, which the gateway closes.
	s.eventually(func() error {
		got := map[string]int{}
		for range 8 {
			got[s.readGreeting("split.test:8883")]++
		}
		if !maps.Equal(got, map[string]int{"one as pod": 6, "closed": 2}) {
			return fmt.Errorf("weights: %v", got)
		}
		return nil
	})

	// headgate's commands must show these routes. A diff against an empty folder lists them as removed.
	s.awaitVerbatimOutput("services "+s.namespace, "(TLSRoute n0.many.test and 4095 more)", "(TLSRoute *.b.sni.test)")
	s.awaitVerbatimOutput("explain tcp://split.test:8883", s.namespace+"/split", "75% to "+s.namespace+"/one/80", "25% to nobody")
	s.awaitVerbatimOutput("explain tcp://db.sni.test:443", "terminates TLS")
	s.awaitVerbatimOutput("explain tcp://x.idle.sni.test:443 --address "+s.address, "no TLSRoute")
	s.awaitVerbatimOutput("diff --manifests "+t.TempDir(), "of TLSRoute "+s.namespace+"/db")

	// Renew the certificate, and give the route "narrow" another hostname. x.y.b.sni.test must then go to the route "wide".
	s.applyTLSSecret("edge", testcert.Issue(nil, "renewed", "*.sni.test"))
	s.applyTLSRoute("narrow", "wide", `other.sni.test`, `{name: two, port: 80}`)
	s.awaitGreetings(map[string]string{"db.sni.test:443": "plain as renewed", "x.y.b.sni.test:443": "one as pod"})
}

// A BackendTLSPolicy applies to TCP listeners and to listeners that terminate TLS, but not to passthrough. The test breaks the policy
// first with a wrong hostname, and then with a missing CA bundle.
func TestBackendTLSOfStreams(t *testing.T) {
	s := newSite(t)
	ca := testcert.Issue(nil, "ca")
	s.applyCABundle("ca", ca)
	s.startGreeter("db", testcert.Issue(ca, "pod", "db.internal"))
	s.applyTLSSecret("edge", testcert.Issue(nil, "edge", "ends.test"))
	s.applyGateway(`{name: tcp, port: 5432, protocol: TCP}`,
		`{name: passes, port: 443, protocol: TLS, hostname: passes.test, tls: {mode: Passthrough}}`,
		`{name: ends, port: 443, protocol: TLS, hostname: ends.test, tls: {mode: Terminate, certificateRefs: [{name: edge}]}}`)
	s.apply("tcp",
		`{kind: TCPRoute, metadata: {name: db}, spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: db, port: 80}]}]}}`)
	// The route "both" attaches to both TLS listeners: "passes" passes TLS through, and "ends" terminates it.
	s.applyTLSRoute("both", "null", `"*.test"`, `{name: db, port: 80}`)
	for _, broken := range []struct{ hostname, caName string }{{"other.internal", "ca"}, {"db.internal", "missing"}} {
		const policy = `{kind: BackendTLSPolicy, metadata: {name: db}, spec: {targetRefs: [{group: "", kind: Service, name: db}],
 validation: {hostname: %s, caCertificateRefs: [{group: "", kind: ConfigMap, name: %s}]}}}`
		// With the valid policy, all three listeners reach the backend. With the broken policy, only passthrough does.
		s.apply("policy", fmt.Sprintf(policy, "db.internal", "ca"))
		s.awaitGreetings(map[string]string{":5432": "db", "ends.test:443": "db as edge", "passes.test:443": "db as pod"})
		s.apply("policy", fmt.Sprintf(policy, broken.hostname, broken.caName))
		s.awaitGreetings(map[string]string{":5432": "closed", "ends.test:443": "closed", "passes.test:443": "db as pod"})
	}
}
