package policy_test

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"sigs.k8s.io/yaml"

	"headgate/cmd/headgate/echo"
	"headgate/test/kit/product"
)

var sites atomic.Int32

// site is the namespace of one test. It has the Service "web", an echo of that name.
type site struct {
	*daemon
	t         *testing.T
	namespace string
	// host is that of its Ingresses, and routeHost that of its HTTPRoutes.
	host, routeHost string
}

func newSite(t *testing.T) *site {
	t.Helper()
	return shared.site(t)
}

func (d *daemon) site(t *testing.T) *site {
	t.Helper()
	product.LookAt(t)
	name := fmt.Sprintf("test-%d", 100+sites.Add(1))
	s := &site{daemon: d, t: t, namespace: name, host: name + ".test", routeHost: "routes." + name + ".test"}
	s.backend("web", echo.Handler{Name: "web"})
	return s
}

// apply writes or replaces one file, until the test ends. Objects get the site's namespace unless they have their own, and the
// apiVersion of their kind. $NAMESPACE and $HOST are replaced.
func (s *site) apply(file, manifests string) {
	s.t.Helper()
	versions := map[any]string{
		"EdgePolicy": "headgate.io/v1alpha1", "Ingress": "networking.k8s.io/v1", "Secret": "v1", "ConfigMap": "v1", "Service": "v1",
	}
	var all strings.Builder
	for text := range strings.SplitSeq(strings.NewReplacer("$NAMESPACE", s.namespace, "$HOST", s.host).Replace(manifests), "\n---\n") {
		var object map[string]any
		product.Must(s.t, yaml.Unmarshal([]byte(text), &object))
		meta, ok := object["metadata"].(map[string]any)
		if !ok {
			continue
		}
		meta["namespace"] = cmp.Or(meta["namespace"], any(s.namespace))
		object["apiVersion"] = cmp.Or(object["apiVersion"], any(cmp.Or(versions[object["kind"]], "gateway.networking.k8s.io/v1")))
		out, err := yaml.Marshal(object)
		product.Must(s.t, err)
		all.WriteString("---\n" + string(out))
	}
	s.write(file, all.String())
}

// write is apply for a text that stays as it is.
func (s *site) write(file, text string) {
	s.t.Helper()
	path := s.Path("manifests/" + s.namespace + "-" + file + ".yaml")
	product.Replace(s.t, path, text)
	s.edits.Add(1)
	s.t.Cleanup(func() { _ = os.Remove(path) })
}

// remove deletes a file of apply.
func (s *site) remove(file string) {
	s.t.Helper()
	s.Remove(s.namespace + "-" + file + ".yaml")
	s.edits.Add(1)
}

// policy applies an EdgePolicy in the file "policy-NAME". spec is the inside of a flow mapping: "compress: true, except: […]".
func (s *site) policy(name, spec string) {
	s.t.Helper()
	s.apply("policy-"+name, "{kind: EdgePolicy, metadata: {name: "+name+"}, spec: {"+spec+"}}")
}

// secret applies a Secret in the file "secret-NAME". entries are keys and values in turns.
func (s *site) secret(name string, entries ...string) {
	s.t.Helper()
	s.apply("secret-"+name, "{kind: Secret, metadata: {name: "+name+"}, stringData: "+mapping(entries)+"}")
}

// configMap is like secret.
func (s *site) configMap(name string, entries ...string) {
	s.t.Helper()
	s.apply("configmap-"+name, "{kind: ConfigMap, metadata: {name: "+name+"}, data: "+mapping(entries)+"}")
}

func mapping(entries []string) string {
	all := map[string]string{}
	for i := 0; i < len(entries); i += 2 {
		all[entries[i]] = entries[i+1]
	}
	text, _ := json.Marshal(all) // texts always encode
	return string(text)
}

// ingress applies an Ingress of s.host in the file "ingress-NAME". It sends a prefix to "web", and names policies: "a, b" or "".
// annotations are further names, without ingress-nginx's prefix, and their values in turns.
func (s *site) ingress(name, path, policies string, annotations ...string) {
	s.t.Helper()
	all := []string{"headgate.io/policies", policies}
	for i := 0; i < len(annotations); i += 2 {
		all = append(all, "nginx.ingress.kubernetes.io/"+annotations[i], annotations[i+1])
	}
	s.apply("ingress-"+name, fmt.Sprintf(`{kind: Ingress, metadata: {name: %s, annotations: %s}, spec: {ingressClassName: headgate, rules: [{host: $HOST,
 http: {paths: [{path: %q, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}`, name, mapping(all), path))
}

// gateway applies the Gateway "edge", which serves s.routeHost over HTTP and names policies.
func (s *site) gateway(policies string) {
	s.t.Helper()
	_, port, _ := net.SplitHostPort(s.HTTP)
	s.apply("gateway", fmt.Sprintf(`{kind: Gateway, metadata: {name: edge, annotations: {headgate.io/policies: %q}},
 spec: {gatewayClassName: headgate, listeners: [{name: http, protocol: HTTP, port: %s, hostname: %s}]}}`, policies, port, s.routeHost))
}

// route applies an HTTPRoute of that Gateway in the file "route-NAME".
func (s *site) route(name, policies string, rules ...string) {
	s.t.Helper()
	s.apply("route-"+name, fmt.Sprintf(`{kind: HTTPRoute, metadata: {name: %s, annotations: {headgate.io/policies: %q}},
 spec: {parentRefs: [{name: edge}], hostnames: [%s], rules: [%s]}}`, name, policies, s.routeHost, strings.Join(rules, ", ")))
}

// rule sends a prefix to "web", with an ExtensionRef for each policy.
func rule(path string, policies ...string) string {
	var filters []string
	for _, name := range policies {
		filters = append(filters, "{type: ExtensionRef, extensionRef: {group: headgate.io, kind: EdgePolicy, name: "+name+"}}")
	}
	return fmt.Sprintf("{matches: [{path: {value: %q}}], filters: [%s], backendRefs: [{name: web, port: 80}]}", path, strings.Join(filters, ", "))
}

// backend serves port 80 of a Service, and replaces one of that name.
func (s *site) backend(name string, handler http.Handler) *httptest.Server {
	s.t.Helper()
	server := httptest.NewServer(handler)
	s.t.Cleanup(server.Close)
	s.apply("service-"+name, product.Service{Name: name}.At(server.Listener.Addr().String()))
	return server
}

// request goes to the site's daemon, whatever host and port its URL names. A URL that is only a path means http://s.host.
type request struct {
	method, url, body string
	header            []string // "Name: value"
	from              string   // the client's address, such as 127.0.0.2
	via               http.RoundTripper
}

// get is a request with some headers.
func get(url string, header ...string) request { return request{url: url, header: header} }

type response struct {
	err    error
	status int
	header http.Header
	body   string
	echo   echo.Answer
}

// String is "closed", the name of the echo that has answered with 200, or the status.
func (r response) String() string {
	switch {
	case r.err != nil:
		return "closed"
	case r.status == http.StatusOK && r.echo.Name != "":
		return r.echo.Name
	}
	return strconv.Itoa(r.status)
}

// transport connects to the daemon's listeners from an address, or from any for "". It neither verifies TLS nor asks for compression.
func (s *site) transport(from string) *http.Transport {
	dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	secure := &tls.Dialer{NetDialer: dialer}
	return &http.Transport{
		DisableCompression: true, ForceAttemptHTTP2: true,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return dialer.DialContext(ctx, network, s.HTTP)
		},
		DialTLSContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			named := *secure
			name, _, _ := net.SplitHostPort(address)
			named.Config = &tls.Config{InsecureSkipVerify: true, ServerName: name, NextProtos: []string{"h2", "http/1.1"}}
			return named.DialContext(ctx, network, s.HTTPS)
		},
	}
}

// send first waits for the files that were written. It makes a new connection unless the request says via what it goes, and follows
// no redirect.
func (s *site) send(r request) response {
	s.settle()
	ctx, cancel := context.WithTimeout(s.t.Context(), product.WaitTimeout)
	defer cancel()
	if strings.HasPrefix(r.url, "/") {
		r.url = "http://" + s.host + r.url
	}
	req, err := http.NewRequestWithContext(ctx, r.method, r.url, strings.NewReader(r.body))
	if err != nil {
		return response{err: err}
	}
	for _, line := range r.header {
		name, value, _ := strings.Cut(line, ": ")
		req.Header.Add(name, value)
	}
	if r.via == nil {
		transport := s.transport(r.from)
		defer transport.CloseIdleConnections()
		r.via = transport
	}
	res, err := r.via.RoundTrip(req)
	if err != nil {
		return response{err: err}
	}
	defer func() { _ = res.Body.Close() }()
	body, err := io.ReadAll(res.Body)
	got := response{err: err, status: res.StatusCode, header: res.Header, body: string(body)}
	_ = json.Unmarshal(body, &got.echo) // not every backend is an echo
	return got
}

// await repeats a request until response.String is as wanted. Use it for the first request after a change that may need a reload.
func (s *site) await(r request, want string) (got response) {
	s.t.Helper()
	s.eventually(func() error {
		if got = s.send(r); got.String() != want {
			return fmt.Errorf("%s %q: got %s (%s), want %s", r.url, r.header, got, fmt.Sprint(got.err), want)
		}
		return nil
	})
	return got
}

// expect sends a request once.
func (s *site) expect(r request, want string) response {
	s.t.Helper()
	got := s.send(r)
	if got.String() != want {
		s.t.Errorf("%s %s %q from %q: got %s (%v), want %s", r.method, r.url, r.header, r.from, got, got.err, want)
	}
	return got
}

// reports waits for a problem of an object in the site's namespace whose reason or message contains a text.
func (s *site) reports(name, text string) {
	s.t.Helper()
	s.settle()
	s.eventually(func() error {
		for _, p := range s.Status(s.t).Problems {
			if p.Namespace == s.namespace && p.Name == name && strings.Contains(p.Reason+" "+p.Field+" "+p.Message, text) {
				return nil
			}
		}
		return fmt.Errorf("%s has no problem with %q", name, text)
	})
}

func (s *site) eventually(check func() error) {
	s.t.Helper()
	if err := product.Poll(product.WaitTimeout, check); err != nil {
		s.t.Fatalf("%v\n%s", err, s.Output("status"))
	}
}
