package protection_test

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"headgate/test/kit/backend"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// fileGuard is one kind of access control for the path /admin of $NS.test, whose other paths are public. $NS stands for the namespace.
type fileGuard struct {
	name string
	// strict is the content of the file under test, which admits only the member. lax defines the same object, and also admits the stranger.
	strict, lax string
	users       string // the objects in another file that refer to it
	// grantsAccess is set if nobody is admitted without the file. Otherwise the file holds the protected rule, and everybody is.
	grantsAccess     bool
	member, stranger httpclient.Request // the URL defaults to /admin
	isClientList     bool               // it is a plain list of client IPs
	isStream         bool               // the guard protects a LoadBalancer Service, which `headgate explain` is asked about
}

func fileGuards() []fileGuard {
	const api = gatewayAPI + "/v1"
	admin := func(annotations string) string {
		return prefixIngress("$NS/admin", "$NS.test", "/admin", "web", annotations)
	}
	object := func(apiVersion, kind, body string) string {
		return flowManifest(apiVersion, kind, "guard, namespace: $NS", body)
	}
	secret := func(data string) string { return object("v1", "Secret", "stringData: {"+data+"}") }
	policy := func(spec string) string { return object("headgate.io/v1alpha1", "EdgePolicy", "spec: {"+spec+"}") }
	route := func(rules string) string {
		return object(api, "HTTPRoute", "spec: {parentRefs: [{name: edge, namespace: default}], hostnames: [$NS.gw], rules: ["+rules+"]}")
	}
	grant := func(service string) string {
		return flowManifest(api, "ReferenceGrant", "$NS, namespace: far", "spec: {from: [{group: "+gatewayAPI+
			`, kind: HTTPRoute, namespace: $NS}], to: [{group: "", kind: Service`+service+"}]}")
	}
	balancer := func(ranges string) string {
		return object("v1", "Service", "spec: {type: LoadBalancer, loadBalancerIP: $IP, ports: [{port: 25}], loadBalancerSourceRanges: ["+
			ranges+"]}")
	}
	header := func(line string) httpclient.Request { return httpclient.Request{Header: []string{line}} }
	certificate := func(c credential) httpclient.Request {
		return httpclient.Request{URL: "https://$NS.test/admin", TLS: &tls.Config{
			InsecureSkipVerify: true, Certificates: []tls.Certificate{*pki().clients[c]},
		}}
	}
	clientCAs := func(more string) string {
		return secret(fmt.Sprintf("ca.crt: %q", certificatePEM(pki().clientCAs[right])+more))
	}
	inOffice, outside := httpclient.Request{From: office}, httpclient.Request{From: outsider}
	const (
		annKey, eveKey = "0123456789abcdef-ann", "0123456789abcdef-eve"
		usesPolicy     = "headgate.io/policies: guard"
		officeOnly     = "clients: {allow: [" + office + "/32]}"
		adminRule      = "{matches: [{path: {value: /admin}}], backendRefs: [{name: web, port: 80}]"
	)
	return []fileGuard{
		{
			name: "allowlist", strict: admin(nginxPrefix + "allowlist-source-range: " + office), lax: admin(""), isClientList: true,
			member: inOffice, stranger: outside,
		},
		{
			name: "snippet", strict: admin(nginxPrefix + "configuration-snippet: 'allow " + office + "; deny all;'"), lax: admin(""),
			member: inOffice, stranger: outside,
		},
		{name: "reference", strict: admin(usesPolicy), lax: admin(""), users: policy(officeOnly), member: inOffice, stranger: outside},
		{
			name:   "filter",
			strict: route(adminRule + ", filters: [{type: ExtensionRef, extensionRef: {group: headgate.io, kind: EdgePolicy, name: guard}}]}"),
			lax:    route(adminRule + "}"),
			users:  policy(officeOnly) + strings.Replace(route("{backendRefs: [{name: web, port: 80}]}"), "name: guard", "name: site", 1),
			member: httpclient.Request{URL: "http://$NS.gw/admin", From: office}, stranger: httpclient.Request{URL: "http://$NS.gw/admin"},
		},
		{
			name: "ranges", strict: balancer(office + "/32"), lax: balancer(""), isClientList: true, isStream: true,
			member: inOffice, stranger: outside,
		},
		{
			name: "policy", strict: policy(officeOnly), lax: policy("clients: {allow: [127.0.0.0/8]}"), users: admin(usesPolicy),
			grantsAccess: true, member: inOffice, stranger: outside,
		},
		{
			name: "password", strict: secret(`auth: "ann:{PLAIN}pw"`), lax: secret(`auth: "ann:{PLAIN}pw\neve:{PLAIN}pw"`),
			users: admin(nginxPrefix + "auth-type: basic, " + nginxPrefix + "auth-secret: guard"), grantsAccess: true,
			member: header("Authorization: Basic YW5uOnB3"), stranger: header("Authorization: Basic ZXZlOnB3"),
		},
		{
			name: "key", strict: secret("ann: " + annKey), lax: secret("ann: " + annKey + ", eve: " + eveKey),
			users: admin(usesPolicy) + policy("authenticate: [{apiKey: {secret: guard}}]"), grantsAccess: true,
			member: header("X-Api-Key: " + annKey), stranger: header("X-Api-Key: " + eveKey),
		},
		{
			name: "ca", strict: clientCAs(""), lax: clientCAs(certificatePEM(pki().clientCAs[wrong])),
			users: admin(nginxPrefix + "auth-tls-secret: $NS/guard"), grantsAccess: true, member: certificate(right), stranger: certificate(wrong),
		},
		{
			name: "grant", strict: grant(", name: web"), lax: grant(""), grantsAccess: true,
			users: route("{backendRefs: [{name: web, namespace: far, port: 80}]}, " +
				"{matches: [{path: {value: /app}}], backendRefs: [{name: app, namespace: far, port: 80}]}"),
			member: httpclient.Request{URL: "http://$NS.gw/"}, stranger: httpclient.Request{URL: "http://$NS.gw/app"},
		},
	}
}

// fileState is what becomes of the file under test, $NS-a.yaml. The other file, $NS-b.yaml, sorts after it.
type fileState struct {
	name          string
	content       string // the file's new content, unless it is kept or deleted
	kept, deleted bool
	other         string // "strict" or "lax" puts that definition into the other file
	hadOther      bool   // the other file exists from the start
	losesOther    bool   // the other file is deleted in a later step
	link          string // the file becomes a symbolic link to this target, and so cannot be read
}

const brokenYAML = "{"

var fileStates = []fileState{
	{name: "emptied"},
	{name: "empty-list", content: "apiVersion: v1\nkind: List\nitems: []\n"},
	{name: "broken", content: brokenYAML},
	{name: "dangling-link", link: "gone"},
	{name: "outside-link", link: "../headgate.yaml"},
	{name: "deleted", deleted: true},
	{name: "moved-then-deleted", other: "strict", losesOther: true},
	{name: "opened-then-deleted", other: "lax", losesOther: true},
	{name: "moved", content: "# Moved to the other file.\n", other: "strict"},
	{name: "moved-and-opened", other: "lax"},
	{name: "duplicated", kept: true, other: "lax"},
	{name: "duplicated-then-emptied", other: "lax", hadOther: true},
	{name: "duplicated-then-broken", content: brokenYAML, other: "lax", hadOther: true},
}

// admits predicts the results while the file is in this state.
func (f fileState) admits(g fileGuard) (member, stranger bool) {
	switch {
	case f.losesOther && f.other == "lax":
		return false, false // The old definition is not served again, but it still keeps the public rule from its path.
	case f.losesOther:
		return fileState{deleted: true}.admits(g)
	case f.deleted && f.other != "":
		return true, f.other == "lax"
	case f.deleted:
		isOpen := !g.grantsAccess && !g.isStream // a deleted Service takes its address with it
		return isOpen, isOpen
	case f.other == "lax":
		// The first file's rule is served unless that file is empty. Even then, two lists of clients admit those who are on both.
		isFirstServed := f.kept || f.content == brokenYAML
		return !g.grantsAccess && (isFirstServed || g.isClientList), false
	case f.kept:
		return true, false
	}
	return !g.grantsAccess || f.other == "strict", false
}

// fileCase is one cell of the table. All cells share a gateway, and each has a namespace of its own.
type fileCase struct {
	guard              fileGuard
	state              fileState
	namespace, address string
}

func (c fileCase) expand(text string) string {
	return strings.NewReplacer("$NS", c.namespace, "$IP", c.address).Replace(text)
}

func (c fileCase) writeOtherFile(g *product.Gateway) {
	g.Write(c.namespace+"-b.yaml", c.expand(ifElse(c.state.other == "lax", c.guard.lax, c.guard.strict)))
}

func (c fileCase) isAdmitted(t *testing.T, g *product.Gateway, r httpclient.Request) bool {
	if c.guard.isStream {
		// The Service has no pods, so an admitted client gets as far as that.
		return strings.Contains(g.Output("explain", "tcp://"+c.address+":25", "--client", r.From), "NoEndpoints")
	}
	r.URL = c.expand(ifElse(r.URL == "", "http://$NS.test/admin", r.URL))
	return g.HTTPClient().Do(t.Context(), r).Status == http.StatusOK
}

// A failed command leaves its output file empty, and so does a generator whose last user was revoked. Neither may admit anybody new.
func TestEveryStateOfAFileWithEveryKindOfAccessControl(t *testing.T) {
	t.Parallel()
	g := product.NewGateway(t, "loadBalancer: {withoutClass: true, pools: [{name: lan, addresses: [192.0.2.1-192.0.2.200]}]}")
	_, port, _ := net.SplitHostPort(g.HTTP)
	pod := startPlainBackend(t)
	base := []string{
		product.Class("headgate"), flowManifest(gatewayAPI+"/v1", "GatewayClass", "ours", "spec: {controllerName: headgate.io/ingress}"),
		flowManifest(gatewayAPI+"/v1", "Gateway", "edge", "spec: {gatewayClassName: ours, addresses: [{value: 127.0.0.1}], listeners: ["+
			"{name: web, protocol: HTTP, port: "+port+", hostname: '*.gw', allowedRoutes: {namespaces: {from: All}}}]}"),
		product.Service{Name: "web", Namespace: "far"}.At(pod), product.Service{Name: "app", Namespace: "far"}.At(pod),
	}
	var cases []fileCase
	for _, guard := range fileGuards() {
		for _, state := range fileStates {
			c := fileCase{guard, state, guard.name + "-" + state.name, fmt.Sprint("192.0.2.", len(cases)+1)}
			cases = append(cases, c)
			base = append(base, product.Service{Name: "web", Namespace: c.namespace}.At(pod),
				c.expand(prefixIngress("$NS/site", "$NS.test", "/", "web", "")+guard.users))
			g.Write(c.namespace+"-a.yaml", c.expand(guard.strict))
			if state.hadOther {
				c.writeOtherFile(g)
			}
		}
	}
	g.Write("base.yaml", base...)
	expect := func(when string, stateOf func(fileState) fileState) {
		t.Helper()
		g.Settle(t)
		for _, c := range cases {
			wantMember, wantStranger := stateOf(c.state).admits(c.guard)
			member, stranger := c.isAdmitted(t, g, c.guard.member), c.isAdmitted(t, g, c.guard.stranger)
			if member != wantMember || stranger != wantStranger {
				t.Errorf("%s, %s: member and stranger are admitted: %t, %t; want %t, %t",
					when, c.namespace, member, stranger, wantMember, wantStranger)
			}
			// Client certificates apply to the whole host.
			if c.guard.name != "ca" && !c.guard.isStream && !c.isAdmitted(t, g, httpclient.Request{URL: "http://$NS.test/"}) {
				t.Errorf("%s, %s: the public path is closed", when, c.namespace)
			}
		}
	}
	g.Start()
	expect("at first", func(f fileState) fileState { return fileState{kept: true, other: ifElse(f.hadOther, f.other, "")} })

	for _, c := range cases {
		if c.state.other != "" {
			c.writeOtherFile(g)
		}
		switch name := c.namespace + "-a.yaml"; {
		case c.state.deleted:
			g.Remove(name)
		case c.state.link != "":
			hidden := filepath.Join(g.Manifests, ".link")
			product.Must(t, os.Symlink(c.state.link, hidden))
			product.Must(t, os.Rename(hidden, filepath.Join(g.Manifests, name)))
		case !c.state.kept:
			g.Write(name, c.state.content)
		}
	}
	expect("after the change", func(f fileState) fileState {
		f.losesOther = false
		return f
	})
	product.AwaitText(t, "key-dangling-link-a.yaml", func() string { return g.Output("status") })

	for _, c := range cases {
		if c.state.losesOther {
			g.Remove(c.namespace + "-b.yaml")
		}
	}
	unchanged := func(f fileState) fileState { return f }
	expect("once moved objects are deleted", unchanged)
	g.Stop()
	g.Start()
	expect("after a restart", unchanged)

	for _, c := range cases {
		g.Remove(c.namespace + "-a.yaml")
	}
	expect("once the file is deleted", func(f fileState) fileState {
		return fileState{deleted: true, other: ifElse(f.losesOther, "", f.other)}
	})
}

func TestAMovedObjectIsServedFromItsNewFile(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t, "")
	const allowLocal = nginxPrefix + "allowlist-source-range: 127.0.0.0/8"
	ingresses := func(service string) []string {
		return []string{smallIngress("public", "headgate", service, ""), smallIngress("guarded", "headgate", service, allowLocal)}
	}
	next := backend.Start(t, "next")
	s.Write("next.yaml", product.Service{Name: "next"}.At(next.Address))
	s.Write("old.yaml", ingresses("web")...)
	s.Start()
	s.Settle(t)
	s.Write("sites.yaml", ingresses("next")...)
	s.Write("old.yaml", "# Moved to sites.yaml\n")
	expectNewService := func(when string) {
		t.Helper()
		product.AwaitText(t, "the file has become empty", func() string { return s.Output("status") })
		s.expectStatuses(t, map[string]int{"127.0.0.1 public.test" + when + "/a": 200, "127.0.0.1 guarded.test" + when + "/b": 200})
		if next.LastFor(when+"/a") == nil || next.LastFor(when+"/b") == nil {
			t.Errorf("%s: the Service of the emptied file still responds", when)
		}
	}
	expectNewService("/moved")
	s.Stop()
	s.Start()
	expectNewService("/restarted")

	s.Remove("sites.yaml")
	s.expectStatuses(t, map[string]int{"127.0.0.1 public.test/deleted": 404, "127.0.0.1 guarded.test/deleted": 503})
}
