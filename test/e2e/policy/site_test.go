package policy_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"sigs.k8s.io/yaml"

	"headgate/ops/echo"
	"headgate/test/kit/httpclient"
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

// get is a request with some headers.
func get(url string, header ...string) httpclient.Request {
	return httpclient.Request{URL: url, Header: header}
}

// httpClient connects to the daemon's listeners. Over TLS it prefers HTTP/2.
func (s *site) httpClient() httpclient.Client {
	return httpclient.Client{HTTP: s.HTTP, HTTPS: s.HTTPS, Protocol: httpclient.Negotiated}
}

// transport returns a connection pool for Request.Via. from is the client IP, or "" for any.
func (s *site) transport(from string) *http.Transport {
	client := s.httpClient()
	client.From = from
	return client.Transport()
}

// send waits until the files that were written are served, and sends the request. A URL that is only a path means http://s.host.
func (s *site) send(r httpclient.Request) httpclient.Response {
	s.settle()
	if strings.HasPrefix(r.URL, "/") {
		r.URL = "http://" + s.host + r.URL
	}
	return s.httpClient().Do(s.t.Context(), r)
}

// await repeats a request until Response.String is as wanted. Use it for the first request after a change that may need a reload.
func (s *site) await(r httpclient.Request, want string) (got httpclient.Response) {
	s.t.Helper()
	s.eventually(func() error {
		if got = s.send(r); got.String() != want {
			return fmt.Errorf("%s %q: got %s (%s), want %s", r.URL, r.Header, got, fmt.Sprint(got.Err), want)
		}
		return nil
	})
	return got
}

// expect sends a request once.
func (s *site) expect(r httpclient.Request, want string) httpclient.Response {
	s.t.Helper()
	got := s.send(r)
	if got.String() != want {
		s.t.Errorf("%s %s %q from %q: got %s (%v), want %s", r.Method, r.URL, r.Header, r.From, got, got.Err, want)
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
