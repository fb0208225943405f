package gateway_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// If edits make an HTTPRoute and a TLS Secret invalid, the gateway keeps serving their last valid versions, even after a restart. The
// name of the backend that responds, "old" or "new", shows which version of the route is in use.
func TestBadEditsKeepRulesAndCertificate(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.startOwnDaemon(`listeners: {http: ["0.0.0.0:8370"], https: []}`)
	applyRoute := func(ruleName, pattern, service string) {
		const ruleFormat = "{name: %s, matches: [{path: {type: RegularExpression, value: '%s'}}], backendRefs: [{name: %s, port: 80}]}"
		s.apply("routes", routeManifest("HTTPRoute", "shop", "fallback.test", fmt.Sprintf(ruleFormat, ruleName, pattern, service)))
	}
	certificate := testcert.Issue(nil, "shop", "fallback.test")
	cartRequest := httpclient.Request{URL: "https://fallback.test:8371/cart/1"}
	s.startEchoBackends("old", "new")
	s.applyTLSSecret("cert", certificate)
	s.applyGateway("{name: web, port: 8371, protocol: HTTPS, tls: {certificateRefs: [{name: cert}]}}")
	applyRoute("first", "/cart/(.+)", "old")
	s.awaitResponse(cartRequest, "old")
	// `headgate explain` shows the name of the matching rule in parentheses.
	s.awaitOutput("explain "+cartRequest.URL, "(first)")

	t.Log("diff predicts that an invalid regular expression would leave the last good rules in use")
	// Break the regular expression in a copy of the manifests. The output must mention the fallback, and list no change of fallback.test.
	draftDir, file := t.TempDir(), s.namespace+"-routes.yaml"
	product.Must(t, os.CopyFS(draftDir, os.DirFS(s.Path("manifests"))))
	text, err := os.ReadFile(filepath.Join(draftDir, file))
	product.Must(t, err)
	product.Must(t, os.WriteFile(filepath.Join(draftDir, file), bytes.ReplaceAll(text, []byte("(.+)"), []byte("(.+")), 0o600))
	diff := s.Output("diff", "--manifests", draftDir)
	if !strings.Contains(diff, "last good rules") || strings.Contains(diff, "hostname fallback.test") {
		t.Error(diff)
	}

	// Break both the route, with an unclosed parenthesis, and the certificate.
	applyRoute("second", "/cart/(.+", "new")
	s.apply("secret-cert",
		"{apiVersion: v1, kind: Secret, type: kubernetes.io/tls, metadata: {name: cert}, stringData: {tls.crt: garbage, tls.key: garbage}}")
	expectLastValidVersion := func() {
		t.Helper()
		s.awaitOutput("explain "+cartRequest.URL, "spec.rules[0] (first) of the last good rules", "is not accepted")
		// "Fall Back" is the Gateway API's wording in the status of a route whose last valid version is served. The Gateway is named edge.
		s.awaitOutput("gateways "+s.namespace+"/edge", "Fall Back", "last good certificate")
		if got := s.awaitResponse(cartRequest, "old"); !bytes.Equal(got.TLS.PeerCertificates[0].Raw, certificate.Certificate[0]) {
			t.Error("another certificate is served")
		}
		if out := s.Output("gateways", s.namespace+"/edge"); strings.Contains(out, "not serving") {
			t.Error(out)
		}
	}
	expectLastValidVersion()
	// The last valid versions must survive a restart of the daemon.
	s.Stop()
	s.Start()
	expectLastValidVersion()
	// diff must apply the same fallback as the restarted daemon, and so find no change in this namespace.
	if out := s.Output("diff"); strings.Contains(out, s.namespace+"/") {
		t.Error(out)
	}

	// A valid edit takes effect again.
	applyRoute("third", "/cart/([0-9]+)", "new")
	s.awaitResponse(cartRequest, "new")
}

// A TLSRoute also keeps its last valid version, here after it gets a negative weight.
func TestABadEditKeepsTheBackendsOfATLSRoute(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.startOwnDaemon(`listeners: {http: ["0.0.0.0:8372"], https: []}`)
	applyRoute := func(service, weight string) {
		rule := fmt.Sprintf("{backendRefs: [{name: %s, port: 80, weight: %s}]}", service, weight)
		spec := fmt.Sprintf("{parentRefs: [{name: edge}], hostnames: [db.test], rules: [%s]}", rule)
		s.apply("route", fmt.Sprintf("{kind: TLSRoute, metadata: {name: db}, spec: %s}", spec))
	}
	s.startGreeter("old", testcert.Issue(nil, "pod", "pod"))
	s.startGreeter("new", testcert.Issue(nil, "pod", "pod"))
	s.applyGateway("{name: tls, port: 8373, protocol: TLS, tls: {mode: Passthrough}}")
	applyRoute("old", "7")
	s.awaitGreetings(map[string]string{"db.test:8373": "old as pod"})

	t.Log("diff predicts that a negative weight would leave the last good rules in use")
	draftDir, file := t.TempDir(), s.namespace+"-route.yaml"
	product.Must(t, os.CopyFS(draftDir, os.DirFS(s.Path("manifests"))))
	text, err := os.ReadFile(filepath.Join(draftDir, file))
	product.Must(t, err)
	product.Must(t, os.WriteFile(filepath.Join(draftDir, file), bytes.ReplaceAll(text, []byte("weight: 7"), []byte("weight: -7")), 0o600))
	if out := s.Output("diff", "--manifests", draftDir); !strings.Contains(out, "last good rules") {
		t.Error(out)
	}

	applyRoute("new", "-7")
	expectLastValidVersion := func() {
		t.Helper()
		s.awaitOutput("gateways "+s.namespace+"/edge", "Fall Back")
		s.awaitOutput("explain tcp://db.test:8373", "last good rules")
		s.awaitGreetings(map[string]string{"db.test:8373": "old as pod"})
	}
	expectLastValidVersion()
	s.Stop()
	s.Start()
	expectLastValidVersion()

	applyRoute("new", "7")
	s.awaitGreetings(map[string]string{"db.test:8373": "new as pod"})
}
