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
)

// commandRoutes has two deliberate mistakes for the commands to report: the Service "gone" does not exist, and the route "typo"
// misspells the name of its listener. The test replaces OTHER with a second namespace.
const commandRoutes = `{kind: HTTPRoute, metadata: {name: shop},
    spec: {parentRefs: [{name: edge}], hostnames: [shop.commands.test], rules: [
  {matches: [{path: {value: /cart}}], backendRefs: [{name: web, port: 80}]},
  {name: beta, matches: [{path: {value: /cart}, method: POST, headers: [{name: Version, value: "2"}], queryParams: [{name: a, value: b}]}],
   backendRefs: [{name: far, namespace: OTHER, port: 80}]},
  {matches: [{path: {value: /split}}], backendRefs: [{name: web, port: 80, weight: 3}, {name: gone, port: 80}]}]}}
---
{kind: HTTPRoute, metadata: {name: typo}, spec: {parentRefs: [{name: edge, sectionName: htp}], hostnames: [blog.commands.test]}}
---
{kind: TLSRoute, metadata: {name: db}, spec: {parentRefs: [{name: edge}], hostnames: [a.db.commands.test],
    rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
{kind: ReferenceGrant, metadata: {name: shop, namespace: OTHER},
 spec: {from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: $NAMESPACE}], to: [{group: "", kind: Service}]}}`

// The diagnostic commands and the admin API must describe Gateway API objects correctly. The test creates two Gateways that serve the
// same hostname, each in its own namespace and on its own IP address.
func TestCommandsKnowGateways(t *testing.T) {
	s, other := newSite(t), newSite(t)
	fill := strings.NewReplacer("$NS", s.namespace, "$IP", s.address, "$OTHER", other.namespace, "$SECOND", other.address).Replace
	s.echoes("web")
	other.echoes("far")
	s.secret("cert", product.Issue(s.t, nil, "shop", "*.commands.test"))
	const withCertificate = "protocol: HTTPS, port: 443, tls: {certificateRefs: [{name: cert}]}"
	s.gateway("{name: http, port: 80, protocol: HTTP}",
		"{name: shop, hostname: shop.commands.test, "+withCertificate+"}", "{name: blog, hostname: blog.commands.test, "+withCertificate+"}",
		"{name: bare, hostname: bare.commands.test, protocol: HTTPS, port: 443, tls: {certificateRefs: [{name: none}]}}",
		"{name: db, hostname: '*.db.commands.test', protocol: TLS, port: 443, tls: {mode: Passthrough}}")
	s.apply("routes", strings.ReplaceAll(commandRoutes, "OTHER", other.namespace))
	other.gateway()
	other.apply("routes", `{kind: HTTPRoute, metadata: {name: twin}, spec: {parentRefs: [{name: edge}], hostnames: [shop.commands.test], rules: [{backendRefs: [{name: far, port: 80}]}]}}`)
	s.await(httpclient.Request{URL: "https://shop.commands.test/cart"}, "web")
	other.await(httpclient.Request{URL: "http://shop.commands.test/"}, "far")

	// awaitText polls until the text contains all parts, because the daemon's reports can briefly lag behind the proxy.
	shows := func(answer func() string, parts ...string) {
		t.Helper()
		s.eventually(func() error {
			text := answer()
			for _, part := range parts {
				if !strings.Contains(strings.Join(strings.Fields(text), " "), fill(part)) {
					return fmt.Errorf("%q is missing in\n%s", fill(part), text)
				}
			}
			return nil
		})
	}
	// expectOutput takes a headgate command line, followed by the strings that the command must print.
	command := func(line string, parts ...string) {
		t.Helper()
		shows(func() string { return s.Output(strings.Fields(fill(line))...) }, parts...)
	}
	// expectAPIResponse does the same for a path of the admin API.
	get := func(path string, parts ...string) {
		t.Helper()
		shows(func() string {
			var answer json.RawMessage
			var compact bytes.Buffer
			product.Must(t, admin.Call(t.Context(), s.Path("run"), admin.Request{Path: fill(path)}, &answer))
			product.Must(t, json.Compact(&compact, answer))
			return compact.String()
		}, parts...)
	}

	command("explain https://shop.commands.test/cart?a=b -X POST -H Version:2", "BACKEND routed to $OTHER/far/80",
		"gateway $NS/edge, listener shop", "host shop.commands.test, with TLS",
		"rule prefix /cart, method POST, header version=2, query a=b", "spec.rules[1] (beta)", "service $OTHER/far port 80", "certificate $NS/cert")
	command("explain http://shop.commands.test/cart", "BACKEND routed to $NS/web/80",
		"also served on $SECOND (listener http of Gateway $OTHER/edge)")
	command("explain http://shop.commands.test/cart --address $SECOND", "httproute $OTHER/twin")
	command("explain http://$IP/split -H Host:shop.commands.test", "3 to $NS/web/80, 1 to an error")
	command("explain https://shop.commands.test/", "404 PathNotFound", "/split")
	command("explain https://blog.commands.test/", "404 HostNotFound", "HTTPRoute $NS/typo")
	command("explain https://blog.commands.test/ -H Host:shop.commands.test", "421 Misdirected")
	command("explain https://bare.commands.test/", "ERROR ConnectionClosed", "there is no Secret $NS/none")
	command("explain http://$IP:81/", "NoListener: no Gateway on $IP")
	command("explain https://a.db.commands.test/", "listener db", "tlsroute $NS/db")
	command("explain tcp://b.db.commands.test:443", "serves no TLSRoute")
	command("gateways $NS/edge", "address $IP", "http 80/HTTP - 1 serving", "bare.commands.test 0 not serving", "- not serving - spec.parentRefs[0]", "http, shop degraded")
	command("gateways $NS/none", "has no Gateway")
	command("status", "programmed; `headgate gateways`", "HTTPRoute $NS/typo")
	command("reach", "$OTHER/far")
	get("/routes?q=$NS/edge/shop+shop.commands.test/split", `"host":"shop.commands.test"`, `"tls":true`, `"partly":true`, `"total":1`)
	get("/route?host=shop.commands.test&listener=$NS/edge/http&path=/split", `"rule":"spec.rules[2]"`, `"backend 1: weight"`)
	get("/certificates?q=$NS/cert", `"listeners":["$NS/edge/blog","$NS/edge/shop"]`)

	archive := filepath.Join(t.TempDir(), "bundle.tar.gz")
	said := s.Output("support-bundle", "--out", archive)
	listed, err := exec.CommandContext(t.Context(), "tar", "-xzOf", archive, "--wildcards", "*gateways.json").CombinedOutput()
	if err != nil || !json.Valid(listed) || !bytes.Contains(listed, []byte(fill("$NS/typo"))) {
		t.Errorf("gateways.json of the bundle: %v\n%s\n%s", err, listed, said)
	}

	// `apply` must reject a route whose Gateway does not exist.
	stray := filepath.Join(t.TempDir(), "stray.yaml")
	product.Must(t, os.WriteFile(stray, []byte(fill("apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: stray, namespace: $NS}\nspec: {parentRefs: [{name: absent}]}")), 0o600))
	if out, err := s.Command("apply", "-f", stray).CombinedOutput(); err == nil || !bytes.Contains(out, []byte(fill("there is no Gateway $NS/absent"))) {
		t.Errorf("apply of a route without its parent: %v\n%s", err, out)
	}

	// With --manifests, the commands preview a draft. This draft has only the first Gateway's manifests, with one weight changed.
	draft := t.TempDir()
	own, err := filepath.Glob(s.Path("manifests/" + s.namespace + "-*"))
	product.Must(t, err)
	for _, file := range append(own, s.Path("manifests/classes.yaml")) {
		text, err := os.ReadFile(file)
		product.Must(t, err)
		product.Must(t, os.WriteFile(filepath.Join(draft, filepath.Base(file)), bytes.ReplaceAll(text, []byte("weight: 3"), []byte("weight: 4")), 0o600))
	}
	command("diff --manifests "+draft, "host shop.commands.test on $NS/edge/http", "weight 3 -> 4", "listener $OTHER/edge/http")
	command("render --manifests "+draft, "NoMatchingParent")
	command("explain http://shop.commands.test/split --manifests "+draft, "4 to $NS/web/80")
}
