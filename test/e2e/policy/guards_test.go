package policy_test

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"headgate/ops/echo"
	"headgate/test/kit/backend"
)

// The tests in the files guards*_test.go combine policies with the other features of a route (docs/design/0031-guards.md).

const requireKeys = "authenticate: [{apiKey: {secret: keys}}]"

// newGuardedSite has the Secret "keys" with the consumer bob, and the Secret "staff" with the user ann.
func newGuardedSite(t *testing.T, d *daemon) *site {
	t.Helper()
	s := d.site(t)
	s.secret("keys", "bob", apiKeyOf("bob"))
	s.secret("staff", "auth", "ann:{PLAIN}password-of-ann")
	return s
}

func basicHeader(user string) string {
	return "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte(user+":password-of-"+user))
}

// recordingBackend serves an echo that responds with 404 to a path that contains "missing".
func (s *site) recordingBackend(name string) *backend.Backend {
	rec := &backend.Backend{Name: name, Handler: func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "missing") {
			http.NotFound(w, r)
			return
		}
		echo.Handler{Name: name}.ServeHTTP(w, r)
	}}
	s.backend(name, rec)
	return rec
}

// recorded returns one line for each request that a backend has received.
func recorded(rec *backend.Backend) string {
	var lines strings.Builder
	for _, r := range rec.Requests() {
		fmt.Fprintln(&lines, r.Method, r.URI, r.Header)
	}
	return lines.String()
}

func (s *site) awaitRecorded(rec *backend.Backend, text string) {
	s.t.Helper()
	s.eventually(func() error {
		if !strings.Contains(recorded(rec), text) {
			return fmt.Errorf("no request has %q:\n%s", text, recorded(rec))
		}
		return nil
	})
}

func (s *site) neverRecorded(rec *backend.Backend, texts ...string) {
	s.t.Helper()
	for _, text := range texts {
		if strings.Contains(recorded(rec), text) {
			s.t.Errorf("a request has %q:\n%s", text, recorded(rec))
		}
	}
}

func (s *site) serviceURL(name string) string { return "http://" + name + "." + s.namespace + ".svc" }

// subdomainIngress is like ingress for the host SUBDOMAIN.s.host, and its path may be a regular expression. It returns the URL of the host.
func (s *site) subdomainIngress(subdomain, path, policies string, annotations ...string) string {
	s.t.Helper()
	all := []string{"headgate.io/policies", policies}
	for i := 0; i < len(annotations); i += 2 {
		name := annotations[i]
		if !strings.Contains(name, "/") {
			name = "nginx.ingress.kubernetes.io/" + name
		}
		all = append(all, name, annotations[i+1])
	}
	name := fmt.Sprintf("%s-%x", subdomain, path)
	s.apply(name, fmt.Sprintf(`{kind: Ingress, metadata: {name: %s, annotations: %s}, spec: {ingressClassName: headgate,
 rules: [{host: %s.$HOST, http: {paths: [{path: %q, pathType: ImplementationSpecific,
 backend: {service: {name: web, port: {number: 80}}}}]}}]}}`, name, mapping(all), subdomain, path))
	return "http://" + subdomain + "." + s.host
}

func ruleWithFilter(path, filter string) string {
	return fmt.Sprintf("{matches: [{path: {value: %q}}], filters: [%s], backendRefs: [{name: web, port: 80}]}", path, filter)
}

func TestALargePolicyIsStoredOnce(t *testing.T) {
	t.Parallel()
	s := newGuardedSite(t, shared)
	applyPolicy := func(consumer string) {
		var others []string
		for i := range 200 {
			others = append(others, fmt.Sprintf("consumer-%d-of-%s", i, s.namespace))
		}
		claims := fmt.Sprintf("claims: {sub: [%s, %s]}", consumer, strings.Join(others, ", "))
		s.policy("large", requireKeys+", except: [{path: /open}], allow: [{"+claims+"}], "+
			"limits: [{requests: 900, per: minute}, {requests: 500, per: minute, "+claims+"}]")
	}
	applyPolicy("bob")
	s.gateway("large")
	s.route("all", "", rule("/"))
	urls := []string{"http://" + s.routeHost, s.subdomainIngress("a", "/", "large"), s.subdomainIngress("b", "/", "large")}
	for _, url := range urls {
		if got := s.await(get(url, withAPIKey("bob")), "web").Header.Get("RateLimit-Limit"); got != "500" {
			t.Errorf("%s: RateLimit-Limit is %q, want 500", url, got)
		}
		s.expect(get(url+"/open"), "web")
	}

	applyPolicy("somebody-else")
	for _, url := range urls {
		s.expect(get(url, withAPIKey("bob")), "403")
	}
}
