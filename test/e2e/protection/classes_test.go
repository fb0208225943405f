package protection_test

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/seed"
	"headgate/test/kit/testcert"
)

// ingressClass is an Ingress class and the IP address that serves it. The class's name is also the response body of its backends and
// the common name of its certificates, so a test can see which class handled a request.
type ingressClass struct{ name, address string }

// headgate.yaml gives "internal" and "external" an address each. It does not list "headgate", so that class is served on all other
// addresses, such as 127.0.0.1.
var ingressClasses = []ingressClass{{"internal", "127.0.0.2"}, {"external", "127.0.0.3"}, {"headgate", "127.0.0.1"}}

type classSite struct {
	*product.Gateway
	httpPort, httpsPort string
}

func newClassSite(t *testing.T, internalFields, externalFields, settings string) *classSite {
	t.Helper()
	s := &classSite{}
	_, s.httpPort, _ = net.SplitHostPort(product.FreeAddress(t))
	_, s.httpsPort, _ = net.SplitHostPort(product.FreeAddress(t))
	s.Gateway = product.NewGateway(t, fmt.Sprintf(`listeners: {http: ["0.0.0.0:%s"], https: ["0.0.0.0:%s"], http3: true}
defaultCertificate: default/headgate-default
ingressClasses:
- {name: internal, addresses: [127.0.0.2], defaultCertificate: default/internal-default, %s}
- {name: external, addresses: [127.0.0.3], defaultCertificate: default/external-default, %s}
%s`, s.httpPort, s.httpsPort, internalFields, externalFields, settings))
	documents := []string{product.Class("headgate")}
	for _, class := range ingressClasses {
		certificate := testcert.Issue(nil, class.name, "a.test", "b.test", "*.test", "alias.test")
		respondWithClass := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, class.name) })
		plain := httptest.NewServer(respondWithClass)
		secure := httptest.NewUnstartedServer(respondWithClass)
		secure.TLS = &tls.Config{Certificates: []tls.Certificate{*certificate}}
		secure.Config.ErrorLog = log.New(io.Discard, "", 0) //nolint:forbidigo // some random Ingresses send it plain HTTP
		secure.StartTLS()
		t.Cleanup(plain.Close)
		t.Cleanup(secure.Close)
		documents = append(documents,
			product.Service{Name: class.name}.At(plain.Listener.Addr().String()),
			product.Service{Name: class.name + "-tls"}.At(secure.Listener.Addr().String()),
			product.TLSSecret(class.name, certificate),
			product.TLSSecret(class.name+"-default", testcert.Issue(nil, class.name, "default.invalid")))
	}
	s.Write("base.yaml", documents...)
	return s
}

type classRequest struct {
	to           ingressClass
	host, target string
	tlsConfig    *tls.Config
}

// The result has the TLS state even if no response follows the handshake.
func (s *classSite) send(t *testing.T, req classRequest) (got httpclient.Response) {
	t.Helper()
	conn, err := net.Dial("tcp", net.JoinHostPort(req.to.address, ifElse(req.tlsConfig == nil, s.httpPort, s.httpsPort)))
	noError(t, err)
	defer func() { _ = conn.Close() }()
	noError(t, conn.SetDeadline(time.Now().Add(waitTimeout)))
	if req.tlsConfig != nil {
		secure := tls.Client(conn, req.tlsConfig)
		if secure.Handshake() != nil {
			return got
		}
		state := secure.ConnectionState()
		got.TLS = &state
		conn = secure
	}
	_, _ = fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n", req.target, req.host)
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return got
	}
	response.TLS = got.TLS
	return httpclient.Read(response)
}

func withServerName(name string) *tls.Config {
	return &tls.Config{ServerName: name, InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519, tls.CurveP256}}
}

type classIngress struct {
	name  string
	class ingressClass
	host  string
	// annotations are entries of a YAML flow mapping. "~" is short for "nginx.ingress.kubernetes.io/", as in "~server-alias: alias.test".
	annotations                             string
	hasTLS, passthrough, onlyDefaultBackend bool
}

func (in classIngress) String() string {
	service := in.class.name
	annotations := `~ssl-redirect: "false", `
	if in.passthrough {
		service += "-tls"
		annotations += `~ssl-passthrough: "true", ~backend-protocol: HTTPS, `
	}
	annotations = strings.ReplaceAll(annotations+in.annotations, "~", "nginx.ingress.kubernetes.io/")

	backend := fmt.Sprintf("{service: {name: %s, port: {number: 80}}}", service)
	spec := fmt.Sprintf("rules: [{host: %q, http: {paths: [{path: /, pathType: Prefix, backend: %s}]}}]", in.host, backend)
	if in.onlyDefaultBackend {
		spec = "defaultBackend: " + backend
	}
	if in.hasTLS {
		spec += ", tls: [{secretName: " + in.class.name + "}]"
	}
	return fmt.Sprintf("{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %s, annotations: {%s}},\n"+
		"  spec: {ingressClassName: %s, %s}}", in.name, annotations, in.class.name, spec)
}

// invalidAnnotation makes an Ingress invalid, because the value contains a line break.
const invalidAnnotation = `~rewrite-target: "/a\nb"`

func randomClassIngress(r *rand.Rand, name string) classIngress {
	oneOf := func(values ...string) string { return values[r.IntN(len(values))] }
	in := classIngress{
		name:  name,
		class: ingressClasses[r.IntN(len(ingressClasses))],
		host:  oneOf("a.test", "a.test", "b.test", "*.test", ""),
		annotations: oneOf("", "", "", "~server-alias: alias.test", `~canary: "true", ~canary-weight: "100"`,
			"headgate.io/policies: cache", invalidAnnotation),
		hasTLS:             r.IntN(2) == 0,
		onlyDefaultBackend: r.IntN(10) == 0,
	}
	in.passthrough = r.IntN(5) == 0 && !strings.Contains(in.annotations, "canary") // a canary must speak the protocol of its main Ingress
	return in
}

// This test generates random Ingresses that compete for a few hostnames, and move between the classes from round to round. Whatever
// Host and SNI name a client sends to the address of one class, it must never get a response or a certificate of another class.
func TestClassesStayApart(t *testing.T) {
	t.Parallel()
	const rounds, objects = 4, 14
	r := seed.Rand(t)
	s := newClassSite(t, "", "", "")
	// Some Ingresses reference this policy, so the test would also notice if one class got a cached response of another class.
	s.Write("cache.yaml", "{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {name: cache}, spec: {cache: {ttl: 1h}}}")
	s.Start()
	served := map[string]int{} // by class: the number of 200 responses that came through a random Ingress
	for range rounds {
		var documents []string
		for i := range objects {
			documents = append(documents, randomClassIngress(r, fmt.Sprint("drawn-", i)).String())
		}
		// As a control, every class has a simple Ingress for plain.example, which must always be served.
		for _, class := range ingressClasses {
			documents = append(documents, classIngress{name: class.name, class: class, host: "plain.example"}.String())
		}
		s.Write("ingresses.yaml", documents...)
		s.Settle(t)
		for _, req := range allClassRequests() {
			got := s.send(t, req)
			wrongBackend := got.Status == http.StatusOK && got.Body != req.to.name
			wrongCertificate := got.CommonName() != "" && got.CommonName() != req.to.name
			notServed := req.host == "plain.example" && req.tlsConfig == nil && got.Status != http.StatusOK
			if wrongBackend || wrongCertificate || notServed {
				t.Fatalf("Host %q with SNI %q on the address of class %s got %+v from:\n%s",
					req.host, ifElse(req.tlsConfig == nil, &tls.Config{}, req.tlsConfig).ServerName, req.to.name, got, strings.Join(documents, "\n"))
			}
			if got.Status == http.StatusOK && req.host != "plain.example" {
				served[req.to.name]++
			}
		}
	}
	if len(served) < len(ingressClasses) {
		t.Errorf("only the random Ingresses of %v were ever served", slices.Sorted(maps.Keys(served)))
	}
}

// allClassRequests returns combinations of address, Host and SNI name. They include names such as "a.test/@internal", which is the
// proxy's internal key for a host of a class.
func allClassRequests() []classRequest {
	hosts := []string{"a.test", "b.test", "x.test", "alias.test", "plain.example", "unknown.example", "A.TEST.", "a.test/@internal"}
	serverNames := []string{"", "a.test", "b.test", "x.test", "alias.test", "a.test/@internal", "a.test/@external", "*.test/@internal"}
	var all []classRequest
	for _, class := range ingressClasses {
		for _, host := range hosts {
			all = append(all, classRequest{to: class, host: host, target: "/"})
		}
		for _, name := range serverNames {
			for _, host := range []string{"a.test", "b.test", "x.test"} {
				all = append(all, classRequest{to: class, host: host, target: "/", tlsConfig: withServerName(name)})
			}
		}
	}
	return all
}
