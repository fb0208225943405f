package replay

import (
	"crypto/tls"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/miekg/dns"

	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// These addresses were used when the responses of ingress-nginx were recorded. All are local in the tests' network namespace.
const (
	gatewayAddress  = "192.0.2.2"
	clientAddress   = "198.51.100.7"
	dnsAddress      = "127.0.0.54"
	externalAddress = "10.244.0.250" // a server outside the cluster
)

// environment is everything around the gateway under test: certificates, a DNS server, and mock servers that stand in for all pods.
type environment struct {
	certificates map[string]*tls.Certificate // by common name

	mu       sync.Mutex        // guards the rest
	services map[string]string // Service names by pod IP
	calls    []call            // the requests that the mocks have received
}

func newEnvironment(t *testing.T) *environment {
	t.Helper()
	netns.Require(t)
	if !netns.Inside() {
		t.Fatal("the test would change the network of the machine")
	}
	ip := exec.Command("ip", "-batch", "-")
	ip.Stdin = strings.NewReader("address replace " + gatewayAddress + "/32 dev lo\n" +
		"route replace local 198.51.100.0/24 dev lo\nroute replace local 203.0.113.0/24 dev lo\n")
	if out, err := ip.CombinedOutput(); err != nil {
		t.Fatalf("ip: %v: %s", err, out)
	}
	ca := testcert.Issue(nil, "ca")
	env := &environment{certificates: map[string]*tls.Certificate{
		"ca": ca, "client": testcert.Issue(ca, "client"), "backend": testcert.Issue(ca, "backend", "backend.example.test"),
		"wild":     testcert.Issue(nil, "wild", "*.example.test", "*.www.example.test"),
		"fallback": testcert.Issue(nil, "fallback", "*.example.test"),
	}}
	backendTLS := &tls.Config{Certificates: []tls.Certificate{*env.certificates["backend"]}}
	// The first two listeners stand in for all pods, and the other two for the external server.
	for _, l := range []net.Listener{
		listen(t, ":8080"), tls.NewListener(listen(t, ":8443"), backendTLS),
		listen(t, externalAddress+":80"), tls.NewListener(listen(t, externalAddress+":443"), backendTLS),
	} {
		go env.accept(l)
	}
	grpc := &http.Server{Handler: http.HandlerFunc(serveGRPC), Protocols: &http.Protocols{}}
	grpc.Protocols.SetUnencryptedHTTP2(true)
	go grpc.Serve(listen(t, ":9000"))
	queries, err := net.ListenPacket("udp4", dnsAddress+":53")
	product.Must(t, err)
	t.Cleanup(func() { _ = queries.Close() })
	go (&dns.Server{PacketConn: queries, Handler: dns.HandlerFunc(serveDNS)}).ActivateAndServe()
	return env
}

func listen(t *testing.T, address string) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp4", address)
	product.Must(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

// serveDNS acts as a DNS server outside the cluster, so it knows no Service names. Names that start with "ext." resolve to a mock
// server, and all other names to the gateway.
func serveDNS(out dns.ResponseWriter, query *dns.Msg) {
	reply, q := new(dns.Msg).SetReply(query), query.Question[0]
	reply.RecursionAvailable = true
	address := gatewayAddress
	if strings.HasPrefix(q.Name, "ext.") {
		address = externalAddress
	}
	if labels := dns.SplitDomainName(q.Name); len(labels) > 2 && labels[2] == "svc" { // such as web.shop.svc.cluster.local
		reply.Rcode = dns.RcodeNameError
	} else if q.Qtype == dns.TypeA {
		reply.Answer = []dns.RR{
			&dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 60}, A: net.ParseIP(address)},
		}
	}
	_ = out.WriteMsg(reply)
}
