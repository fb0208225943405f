package policy_test

import (
	"errors"
	"os"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

const (
	// officeAddress is the client IP that the test policies allow. Requests without a From address count as outsiders.
	officeAddress = "127.0.0.2"
	onlyOffice    = "clients: {allow: [" + officeAddress + "]}"
)

// The list "except" of a policy exempts requests from that policy only, and an ambiguous path cannot use an exemption. Each Ingress is
// given as a name, a path prefix and the policies that it references. The result "web" means that the backend responded.
func TestOnlyItsOwnExceptLiftsAPolicy(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.policy("office", onlyOffice+", except: [{path: /public}, {path: /both/public}, {path: /old/public}, {methods: [HEAD]}, {host: alias.$HOST}]")
	s.policy("closed", "maintenance: {}")
	s.ingress("site", "/", "office", "server-alias", "alias."+s.host+", other."+s.host)
	s.ingress("both", "/both", "office, closed")
	s.gateway("office")
	s.route("old", "", `{matches: [{path: {value: /old}}], backendRefs: [{name: web, port: 80}],
 filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}]}`)
	routes := "http://" + s.routeHost

	s.await(httpclient.Request{URL: routes + "/old/a", From: officeAddress}, "web")
	s.await(httpclient.Request{URL: "/", From: officeAddress}, "web")
	s.expect(httpclient.Request{Method: "HEAD", URL: "/"}, "200")
	s.expect(httpclient.Request{Method: "HEAD", URL: "/", Header: []string{"X-HTTP-Method-Override: GET"}}, "403")
	for url, want := range map[string]string{
		"/": "403", "/public": "web", "/public/a?b": "web", "/publicity": "403", "/?/public": "403", "/both/public": "503",
		"/public/../a": "403", "/public/..;/a": "403", "/public/%2e%2e/a": "403", "/public/%252e%252e/a": "403", "/a/../public": "403",
		"http://alias." + s.host + "/": "web", "http://other." + s.host + "/": "403",
		routes + "/old/a": "403", routes + "/old/public": "web", routes + "/old/public/..%2fa": "403",
	} {
		s.expect(get(url), want)
	}
}

// When auth-url points to another route of the same gateway, the call must not bypass the policies of that route. If they reject the
// call, the original request fails with 500.
func TestAuthURLPassesNoPolicyOfTheServersRoute(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.secret("keys", "ann", "0123456789abcdef0123")
	s.policy("keys", "authenticate: [{apiKey: {secret: keys}}]")
	s.policy("office", onlyOffice)
	s.policy("closed", "maintenance: {bypass: ["+officeAddress+"]}")
	for _, name := range []string{"keys", "office", "closed"} {
		s.ingress("server-"+name, "/server/"+name, name)
		s.ingress(name, "/"+name, "", "auth-url", "http://$host/server/"+name)
	}
	for _, path := range []string{"/office", "/closed"} {
		s.await(httpclient.Request{URL: path, From: officeAddress}, "web")
		s.expect(get(path), "500")
	}
	s.expect(httpclient.Request{URL: "/keys", From: officeAddress}, "500")
}

// The host's configuration can apply a policy to whole namespaces. Their routes fail closed while that policy is missing. Changing
// policies needs no nginx reload, and they are enforced after a reboot, even before the daemon starts.
func TestPoliciesOfTheConfigurationArePushedAndSurviveABoot(t *testing.T) {
	t.Parallel()
	d := newDaemon(t, "policies: [{use: platform/base, namespaces: [test-*]}]")
	s := d.site(t)
	base := func(spec string) {
		s.apply("base", "{kind: EdgePolicy, metadata: {namespace: platform, name: base}, spec: {"+spec+"}}")
	}
	s.ingress("site", "/", "")
	d.Start()
	s.expect(get("/"), "503")
	s.reports("site", "the gateway's configuration names a policy: there is no EdgePolicy platform/base")

	base(onlyOffice)
	s.await(get("/"), "403")
	conf, err := os.Stat(d.Path("run/nginx.conf"))
	s.secret("keys", "ann", "0123456789abcdef0123")
	s.policy("keys", "authenticate: [{apiKey: {secret: keys}}]")
	s.ingress("site", "/", "keys")
	base("clients: {deny: [" + officeAddress + "]}")
	const key = "X-Api-Key: 0123456789abcdef0123"
	s.expect(get("/"), "401")
	s.expect(get("/", key), "web")
	s.expect(httpclient.Request{URL: "/", From: officeAddress, Header: []string{key}}, "403")
	if now, nowErr := os.Stat(d.Path("run/nginx.conf")); err != nil || nowErr != nil || !now.ModTime().Equal(conf.ModTime()) {
		t.Errorf("nginx.conf was written again (%v, %v)", err, nowErr)
	}

	// Simulate a reboot: start nginx alone, without the daemon, the manifests or the runtime folder.
	d.Stop()
	product.Must(t, errors.Join(os.RemoveAll(d.RuntimeDir), os.RemoveAll(d.Manifests), os.Mkdir(d.Manifests, 0o755)))
	d.Configure("proxy: {workerProcesses: 1}")
	product.Must(t, d.Command("proxy", "bootstrap").Run())
	product.Must(t, d.Command("proxy", "start").Run())
	defer func() { product.Must(t, d.Command("proxy", "stop").Run()) }()
	s.expect(get("/"), "401")
	s.expect(get("/", key), "web")
	s.expect(httpclient.Request{URL: "/", From: officeAddress, Header: []string{key}}, "403")
}
