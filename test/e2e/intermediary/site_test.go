package intermediary_test

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/fcgi"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

const nginxPrefix = "nginx.ingress.kubernetes.io/"

type podProtocol int

const (
	plainPods podProtocol = iota // HTTP/1.1 and h2c
	tlsPods                      // HTTP/1.1 and HTTP/2
	fastCGIPods
)

// options describe a site. The strings are entries of YAML flow mappings, in which NAMESPACE stands for the site's namespace.
type options struct {
	isRoute            bool     // an HTTPRoute instead of an Ingress
	annotations        []string // of the Ingress, without the prefix of ingress-nginx
	rule               string   // of the HTTPRoute
	backendRefs        string   // of the HTTPRoute; the default is the Service "web"
	policy             string   // the spec of an EdgePolicy
	serviceAnnotations string
	portFields         string
	pods               podProtocol
	verifiesPods       bool   // adds a BackendTLSPolicy
	canaryWeight       int    // adds a canary Ingress for the Service "other"
	path               string // the Ingress's path; the default is "/"
}

// site is a namespace with an Ingress or a route, and with the Services "web" and "other", which have two pods each.
type site struct {
	options
	*gateway
	namespace, host string
	podServers      []*httptest.Server // those of "web" come first
	mu              sync.Mutex
	handler         http.HandlerFunc
}

// connection is the state of a pod for one of its connections.
type connection struct {
	sync.Mutex
	isChallenged bool
	user         string
}

type connectionKey struct{}

// forEachSite serves all sites at once, which saves reloads, and then runs the test for each.
func (g *gateway) forEachSite(t *testing.T, kinds map[string]options, test func(*testing.T, *site)) {
	sites := map[string]*site{}
	for name, kind := range kinds {
		sites[name] = g.addSite(t, kind)
	}
	g.Settle(t)
	g.awaitOneWorker(t)
	for _, name := range slices.Sorted(maps.Keys(sites)) {
		t.Run(name, func(t *testing.T) { test(t, sites[name]) })
	}
}

// After a reload, the old worker accepts connections for another moment, and closes each after one request.
func (g *gateway) awaitOneWorker(t *testing.T) {
	product.Until(t, "no old worker accepts connections", func() bool {
		accepting := 0
		for _, pid := range product.Children(t, g.Cmd.Process.Pid) {
			for _, child := range product.Children(t, pid) {
				if isAcceptingWorker(child) {
					accepting++
				}
			}
		}
		return accepting == 1
	})
}

func isAcceptingWorker(pid int) bool {
	title, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // the process may have ended
	return strings.Contains(string(title), "worker process") && !strings.Contains(string(title), "shutting down")
}

func (g *gateway) addSite(t *testing.T, kind options) *site {
	g.siteCount++
	s := &site{options: kind, gateway: g, namespace: fmt.Sprint("site", g.siteCount)}
	s.host = s.namespace + ".ingress.test"
	if s.isRoute {
		s.host = s.namespace + ".route.test"
	}
	ca := testcert.Issue(nil, "ca")
	documents := []string{
		product.TLSSecret("tls, namespace: NAMESPACE", testcert.Issue(nil, "site", s.host)),
		fmt.Sprintf("{apiVersion: v1, kind: Secret, metadata: {name: ca, namespace: NAMESPACE}, data: {ca.crt: %s}}",
			base64.StdEncoding.EncodeToString(testcert.CertificatePEM(ca))),
	}
	for _, name := range []string{"web", "other"} {
		service := product.Service{Name: name, Namespace: s.namespace, Annotations: s.serviceAnnotations, PortFields: s.portFields}
		documents = append(documents, service.At(), service.Slice(name+"-a", s.startPod(t, ca)), service.Slice(name+"-b", s.startPod(t, ca)))
	}
	documents = append(documents, s.routingManifests(ca)...)
	g.Write(s.namespace+".yaml", strings.ReplaceAll(strings.Join(documents, "\n---\n"), "NAMESPACE", s.namespace))
	t.Cleanup(func() { g.Remove(s.namespace + ".yaml") })
	return s
}

func (s *site) routingManifests(ca *tls.Certificate) []string {
	var documents []string
	policyAnnotation := ""
	if s.policy != "" {
		policyAnnotation = "headgate.io/policies: web"
		documents = append(documents,
			"{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {name: web, namespace: NAMESPACE}, spec: {"+s.policy+"}}")
	}
	if s.verifiesPods {
		documents = append(documents,
			fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {name: ca, namespace: NAMESPACE}, data: {ca.crt: %q}}",
				testcert.CertificatePEM(ca)),
			`{apiVersion: gateway.networking.k8s.io/v1, kind: BackendTLSPolicy, metadata: {name: web, namespace: NAMESPACE},
 spec: {targetRefs: [{group: "", kind: Service, name: web}, {group: "", kind: Service, name: other}],
  validation: {hostname: pod.test, caCertificateRefs: [{group: "", kind: ConfigMap, name: ca}]}}}`)
	}
	if s.isRoute {
		const defaultRef = "{name: web, port: 80}"
		route := product.Route{Kind: "HTTPRoute", Namespace: s.namespace, Annotations: policyAnnotation, RuleFields: s.rule}
		return append(documents, strings.Replace(route.Manifest(), defaultRef, cmp.Or(s.backendRefs, defaultRef), 1))
	}
	if s.canaryWeight > 0 {
		documents = append(documents, s.ingress("other", "", []string{`canary: "true"`, fmt.Sprintf(`canary-weight: "%d"`, s.canaryWeight)}))
	}
	return append(documents, s.ingress("web", policyAnnotation, append([]string{`ssl-redirect: "false"`}, s.annotations...)))
}

func (s *site) ingress(service, policyAnnotation string, annotations []string) string {
	return fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %[1]s, namespace: NAMESPACE, annotations: {%[2]s}},
 spec: {ingressClassName: edge, tls: [{hosts: [%[3]s], secretName: tls}], rules: [{host: %[3]s,
  http: {paths: [{path: %[4]q, pathType: ImplementationSpecific, backend: {service: {name: %[1]s, port: {number: 80}}}}]}}]}}`,
		service, nginxPrefix+strings.Join(annotations, ", "+nginxPrefix)+", "+policyAnnotation, s.host, cmp.Or(s.path, "/"))
}

func (s *site) startPod(t *testing.T, ca *tls.Certificate) string {
	server := httptest.NewUnstartedServer(s)
	address := server.Listener.Addr().String()
	number := len(s.podServers)
	s.podServers = append(s.podServers, server)
	t.Cleanup(func() { s.stopPod(number) })
	server.Config.ConnContext = func(ctx context.Context, _ net.Conn) context.Context {
		return context.WithValue(ctx, connectionKey{}, &connection{})
	}
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	switch s.pods {
	case plainPods:
		server.Config.Protocols = new(http.Protocols)
		server.Config.Protocols.SetHTTP1(true)
		server.Config.Protocols.SetUnencryptedHTTP2(true)
		server.Start()
	case tlsPods:
		server.TLS = &tls.Config{Certificates: []tls.Certificate{*testcert.Issue(ca, "pod", "pod.test")}}
		server.EnableHTTP2 = true
		server.StartTLS()
	case fastCGIPods:
		go func() { _ = fcgi.Serve(server.Listener, s) }() // it ends when the listener is closed
	}
	return address
}

// Unlike httptest's Close, this does not wait for requests that hang on purpose.
func (s *site) stopPod(number int) {
	_ = s.podServers[number].Config.Close()
	_ = s.podServers[number].Listener.Close()
}

// serve sets the handler of all pods of the site.
func (s *site) serve(handler http.HandlerFunc) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.handler = handler
}

func (s *site) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	handler := s.handler
	s.mu.Unlock()
	handler(w, r)
}

func (s *site) url(path string) string { return "https://" + s.host + path }

func (s *site) client(protocol httpclient.Protocol) httpclient.Client {
	client := s.HTTPClient()
	client.Protocol = protocol
	return client
}

// rawConnection is an HTTP/1.1 connection without TLS, for what a proper client does not send or show.
type rawConnection struct {
	net.Conn
	*bufio.Reader
	t    *testing.T
	host string
}

func (s *site) dial(t *testing.T) rawConnection {
	conn, err := net.Dial("tcp", s.HTTP)
	product.Must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	product.Must(t, conn.SetDeadline(time.Now().Add(product.WaitTimeout)))
	return rawConnection{Conn: conn, Reader: bufio.NewReader(conn), t: t, host: s.host}
}

// send replaces HOST by the site's hostname.
func (c rawConnection) send(text string) {
	_, err := io.WriteString(c.Conn, strings.ReplaceAll(text, "HOST", c.host))
	product.Must(c.t, err)
}

func (c rawConnection) receive(method string) httpclient.Response {
	c.t.Helper()
	response, err := http.ReadResponse(c.Reader, &http.Request{Method: method})
	product.Must(c.t, err)
	got := httpclient.Read(response)
	if response.Close { // net/http has removed the header
		got.Header.Set("Connection", "close")
	}
	return got
}

// rest returns what arrives until the connection ends.
func (c rawConnection) rest() string {
	text, _ := io.ReadAll(c.Reader) // a reset ends the connection too
	return string(text)
}

// sendRaw makes a pod send the text as it is, and close the connection.
func sendRaw(w http.ResponseWriter, text string) {
	if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
		_, _ = io.WriteString(conn, text)
		_ = conn.Close()
	}
}
