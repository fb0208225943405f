package gateway_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"headgate/api/admin"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// commandRoutes has two deliberate mistakes for the commands to report: the Service "gone" does not exist, and the route "typo" misspells
// the name of its listener. $NS stands for the test's namespace, and $OTHER for a second one.
const commandRoutes = `{kind: HTTPRoute, metadata: {name: shop},
    spec: {parentRefs: [{name: edge}], hostnames: [shop.commands.test], rules: [
  {matches: [{path: {value: /cart}}], backendRefs: [{name: web, port: 80}]},
  {name: beta, matches: [{path: {value: /cart}, method: POST, headers: [{name: Version, value: "2"}], queryParams: [{name: a, value: b}]}],
   backendRefs: [{name: far, namespace: $OTHER, port: 80}]},
  {matches: [{path: {value: /split}}], backendRefs: [{name: web, port: 80, weight: 3}, {name: gone, port: 80}]}]}}
---
{kind: HTTPRoute, metadata: {name: typo}, spec: {parentRefs: [{name: edge, sectionName: htp}], hostnames: [blog.commands.test]}}
---
{kind: TLSRoute, metadata: {name: db}, spec: {parentRefs: [{name: edge}], hostnames: [a.db.commands.test],
    rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
{kind: ReferenceGrant, metadata: {name: shop, namespace: $OTHER},
 spec: {from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: $NS}], to: [{group: "", kind: Service}]}}`

// The diagnostic commands and the admin API must describe Gateway API objects correctly. The test creates two Gateways that serve the
// same hostname, each in its own namespace and on its own IP address.
func TestCommandsDescribeGatewayAPIObjects(t *testing.T) {
	s, other := newSite(t), newSite(t)
	expandPlaceholders := strings.NewReplacer(
		"$NS", s.namespace, "$IP", s.address,
		"$OTHER", other.namespace, "$SECOND_IP", other.address,
	).Replace
	s.startEchoBackends("web")
	other.startEchoBackends("far")
	s.applyTLSSecret("cert", testcert.Issue(nil, "shop", "*.commands.test"))
	const withCertificate = "protocol: HTTPS, port: 443, tls: {certificateRefs: [{name: cert}]}"
	// The listener "blog" gets no route, and the Secret of the listener "bare" does not exist.
	s.applyGateway("{name: http, port: 80, protocol: HTTP}",
		"{name: shop, hostname: shop.commands.test, "+withCertificate+"}", "{name: blog, hostname: blog.commands.test, "+withCertificate+"}",
		"{name: bare, hostname: bare.commands.test, protocol: HTTPS, port: 443, tls: {certificateRefs: [{name: none}]}}",
		"{name: db, hostname: '*.db.commands.test', protocol: TLS, port: 443, tls: {mode: Passthrough}}")
	s.apply("routes", expandPlaceholders(commandRoutes))
	other.applyGateway()
	other.apply("routes", `{kind: HTTPRoute, metadata: {name: twin}, spec: {parentRefs: [{name: edge}], hostnames: [shop.commands.test], `+
		`rules: [{backendRefs: [{name: far, port: 80}]}]}}`)
	s.awaitResponse(httpclient.Request{URL: "https://shop.commands.test/cart"}, "web")
	other.awaitResponse(httpclient.Request{URL: "http://shop.commands.test/"}, "far")

	// awaitText polls until the text contains all parts, because the daemon's reports can briefly lag behind the proxy.
	// It collapses white space, so a part can span several columns of a table.
	awaitText := func(readText func() string, parts ...string) {
		t.Helper()
		s.eventually(func() error {
			text := readText()
			for _, part := range parts {
				if !strings.Contains(strings.Join(strings.Fields(text), " "), expandPlaceholders(part)) {
					return fmt.Errorf("%q is missing in\n%s", expandPlaceholders(part), text)
				}
			}
			return nil
		})
	}
	expectOutput := func(line string, parts ...string) {
		t.Helper()
		awaitText(func() string { return s.Output(strings.Fields(expandPlaceholders(line))...) }, parts...)
	}
	expectAPIResponse := func(path string, parts ...string) {
		t.Helper()
		awaitText(func() string {
			var response json.RawMessage
			var compact bytes.Buffer
			product.Must(t, admin.Call(t.Context(), s.Path("run"), admin.Request{Path: expandPlaceholders(path)}, &response))
			product.Must(t, json.Compact(&compact, response))
			return compact.String()
		}, parts...)
	}

	expectOutput("explain https://shop.commands.test/cart?a=b -X POST -H Version:2", "ROUTED to $OTHER/far/80",
		"gateway $NS/edge, listener shop", "hostname shop.commands.test, with TLS",
		"rule prefix /cart, method POST, header version=2, query a=b", "spec.rules[1] (beta)", "service $OTHER/far port 80",
		"certificate $NS/cert")
	expectOutput("explain http://shop.commands.test/cart", "ROUTED to $NS/web/80",
		"also served on $SECOND_IP (listener http of Gateway $OTHER/edge)")
	expectOutput("explain http://shop.commands.test/cart --address $SECOND_IP", "httproute $OTHER/twin")
	// The numbers are weights. The share of the missing Service "gone" gets an error.
	expectOutput("explain http://$IP/split -H Host:shop.commands.test", "3 to $NS/web/80, 1 to an error")
	expectOutput("explain https://shop.commands.test/", "404 PathNotFound", "/split")
	expectOutput("explain https://blog.commands.test/", "404 HostNotFound", "HTTPRoute $NS/typo")
	expectOutput("explain https://blog.commands.test/ -H Host:shop.commands.test", "421 Misdirected")
	expectOutput("explain https://bare.commands.test/", "ERROR ConnectionClosed", "there is no Secret $NS/none")
	expectOutput("explain http://$IP:81/", "NoListener: no Gateway on $IP")
	expectOutput("explain https://a.db.commands.test/", "listener db", "tlsroute $NS/db")
	expectOutput("explain tcp://b.db.commands.test:443", "serves no TLSRoute")
	expectOutput("gateways $NS/edge", "address $IP",
		// The command prints two tables, with "-" for an empty cell. The first lists the listeners.
		"http 80/HTTP - 1 serving",         // The listener "http" has no hostname, and one route.
		"bare.commands.test 0 not serving", // The listener "bare" has no route, and lacks its Secret.
		// The second table lists the routes.
		"- not serving - spec.parentRefs[0]", // The route "typo" is on no listener, because of a mistake in this field.
		"http, shop degraded",                // The route "shop" is on the listeners "http" and "shop", and lacks a Service.
	)
	expectOutput("gateways $NS/none", "no Gateway of headgate matches")
	expectOutput("status", "programmed; `headgate gateways`", "HTTPRoute $NS/typo")
	expectOutput("reach", "$OTHER/far")
	// The API names a listener as namespace/Gateway/listener. "partly" means that only some of a route's backends are unavailable.
	expectAPIResponse("/routes?q=$NS/edge/shop+shop.commands.test/split", `"host":"shop.commands.test"`, `"tls":true`,
		`"partly":true`, `"total":1`)
	expectAPIResponse("/route?host=shop.commands.test&listener=$NS/edge/http&path=/split", `"rule":"spec.rules[2]"`, `"backend 1: weight"`)
	expectAPIResponse("/certificates?q=$NS/cert", `"listeners":["$NS/edge/blog","$NS/edge/shop"]`)

	// The support bundle must describe the Gateways too.
	archive := filepath.Join(t.TempDir(), "bundle.tar.gz")
	commandOutput := s.Output("support-bundle", "--out", archive)
	gatewaysJSON, err := exec.CommandContext(t.Context(), "tar", "-xzOf", archive, "--wildcards", "*gateways.json").CombinedOutput()
	if err != nil || !json.Valid(gatewaysJSON) || !bytes.Contains(gatewaysJSON, []byte(expandPlaceholders("$NS/typo"))) {
		t.Errorf("gateways.json of the bundle: %v\n%s\n%s", err, gatewaysJSON, commandOutput)
	}

	// `apply` must reject a route whose Gateway does not exist.
	orphanRouteFile := filepath.Join(t.TempDir(), "stray.yaml")
	orphanRoute := expandPlaceholders(`apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: stray, namespace: $NS}
spec: {parentRefs: [{name: absent}]}`)
	product.Must(t, os.WriteFile(orphanRouteFile, []byte(orphanRoute), 0o600))
	out, err := s.Command("apply", "-f", orphanRouteFile).CombinedOutput()
	if err == nil || !bytes.Contains(out, []byte(expandPlaceholders("there is no Gateway $NS/absent"))) {
		t.Errorf("apply of a route without its parent: %v\n%s", err, out)
	}

	// With --manifests, the commands preview a draft. This draft has only the first Gateway's manifests, with one weight changed.
	draftDir := t.TempDir()
	manifestFiles, err := filepath.Glob(s.Path("manifests/" + s.namespace + "-*"))
	product.Must(t, err)
	for _, file := range append(manifestFiles, s.Path("manifests/classes.yaml")) {
		text, err := os.ReadFile(file)
		product.Must(t, err)
		edited := bytes.ReplaceAll(text, []byte("weight: 3"), []byte("weight: 4"))
		product.Must(t, os.WriteFile(filepath.Join(draftDir, filepath.Base(file)), edited, 0o600))
	}
	// The diff must also list the second Gateway's listener, which the draft lacks. NoMatchingParent is the problem of the route "typo".
	expectOutput("diff --manifests "+draftDir, "hostname shop.commands.test on $NS/edge/http", "weight 3 -> 4", "listener $OTHER/edge/http")
	expectOutput("render --manifests "+draftDir, "NoMatchingParent")
	expectOutput("explain http://shop.commands.test/split --manifests "+draftDir, "4 to $NS/web/80")
}
