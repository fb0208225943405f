package config

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"headgate/internal/textfile"
)

func writeConfigFile(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "headgate.yaml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

func expectConfig(t *testing.T, want, got Config) {
	t.Helper()
	diff := cmp.Diff(want, got,
		cmp.Comparer(func(a, b netip.Prefix) bool { return a == b }),
		cmp.Comparer(func(a, b netip.Addr) bool { return a == b }),
		cmp.Comparer(func(a, b netip.AddrPort) bool { return a == b }))
	if diff != "" {
		t.Errorf("configuration (-want +got):\n%s", diff)
	}
}

func TestGoodValues(t *testing.T) {
	for _, c := range []struct {
		yaml string
		set  func(*Config)
	}{
		{"", func(*Config) {}},
		{"# nothing but a comment\n", func(*Config) {}},
		{"kubeconfig: /etc/k", func(c *Config) { c.Kubeconfig = "/etc/k" }},
		{"manifests: [/a, /b/]", func(c *Config) { c.Manifests = []string{"/a", "/b"} }},
		{"namespaces: [shop, blog]", func(c *Config) { c.Namespaces = []string{"shop", "blog"} }},
		{"namespaces: []", func(c *Config) { c.Namespaces = []string{} }},
		{"ingressClass: edge", func(c *Config) { c.IngressClass = "edge" }},
		{"controllerNames: [example.com/edge]", func(c *Config) { c.ControllerNames = []string{"example.com/edge"} }},
		{"takeOverIngressNginx: true", func(c *Config) { c.TakeOverIngressNginx = true }},
		{"watchIngressWithoutClass: true", func(c *Config) { c.WatchIngressWithoutClass = true }},
		{"annotationsPrefix: example.com", func(c *Config) { c.AnnotationsPrefix = "example.com" }},
		{"ignoreForeignAccessControl: true", func(c *Config) { c.IgnoreForeignAccessControl = true }},
		{`listeners: {http: ["127.0.0.1:8080"]}`, func(c *Config) {
			c.Listeners.HTTP = []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:8080")}
		}},
		{`listeners: {https: [], http2: false}`, func(c *Config) {
			c.Listeners.HTTPS = []netip.AddrPort{}
			c.Listeners.HTTP2 = false
		}},
		{"listeners: {h2c: true}", func(c *Config) { c.Listeners.H2C = true }},
		{"listeners: {http3: true}", func(c *Config) { c.Listeners.HTTP3 = true }},
		{"proxy: {mode: managed, stopWithDaemon: true}", func(c *Config) { c.Proxy.Mode, c.Proxy.StopWithDaemon = Managed, true }},
		{"proxy: {binary: /usr/sbin/nginx}", func(c *Config) { c.Proxy.Binary = "/usr/sbin/nginx" }},
		{"proxy: {modules: [/a/ndk.so, /a/lua.so]}", func(c *Config) { c.Proxy.Modules = []string{"/a/ndk.so", "/a/lua.so"} }},
		{
			"proxy: {luaPath: \"/a/?.lua;/b/?.lua\", luaCPath: \"/c/?.so\"}",
			func(c *Config) { c.Proxy.LuaPath, c.Proxy.LuaCPath = "/a/?.lua;/b/?.lua", "/c/?.so" },
		},
		{"proxy: {user: www-data}", func(c *Config) { c.Proxy.User = "www-data" }},
		{
			"proxy: {workerProcesses: 4, workerConnections: 1024}", func(c *Config) { c.Proxy.WorkerProcesses, c.Proxy.WorkerConnections = 4, 1024 },
		},
		{"proxy: {stateMemory: 64MiB}", func(c *Config) { c.Proxy.StateMemory = 64 * MiB }},
		{`trustedProxies: [10.0.0.0/8, "2001:db8::/32"]`, func(c *Config) {
			c.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("2001:db8::/32")}
		}},
		{"useForwardedHeaders: true", func(c *Config) { c.UseForwardedHeaders = true }},
		{"allowedResponseHeaders: [X-A]", func(c *Config) { c.AllowedResponseHeaders = []string{"X-A"} }},
		{"sharedConfigMaps: [a/b]", func(c *Config) { c.SharedConfigMaps = []string{"a/b"} }},
		{"ingressClasses: [{name: internal, addresses: [10.0.0.10]}]", func(c *Config) {
			c.IngressClasses = []IngressClass{{Name: "internal", Addresses: []netip.Addr{netip.MustParseAddr("10.0.0.10")}}}
		}},
		{
			"policies: [{use: a/b, namespaces: [team-*]}]",
			func(c *Config) { c.Policies = []DefaultPolicy{{Use: "a/b", Namespaces: []string{"team-*"}}} },
		},
		{"errorBackend: a/b", func(c *Config) { c.ErrorBackend = "a/b" }},
		{"sslRedirect: false", func(c *Config) { c.SSLRedirect = false }},
		{"globalAuth: {url: 'http://a.test/'}", func(c *Config) { c.GlobalAuth.URL = "http://a.test/" }},
		{"globalAuth: {method: HEAD}", func(c *Config) { c.GlobalAuth.Method = "HEAD" }},
		{"globalAuth: {signin: /in}", func(c *Config) { c.GlobalAuth.SignIn = "/in" }},
		{"globalAuth: {signinRedirectParam: to}", func(c *Config) { c.GlobalAuth.SignInRedirectParam = "to" }},
		{"globalAuth: {responseHeaders: [User]}", func(c *Config) { c.GlobalAuth.ResponseHeaders = []string{"User"} }},
		{"globalAuth: {requestRedirect: /x}", func(c *Config) { c.GlobalAuth.RequestRedirect = "/x" }},
		{"globalAuth: {cacheKey: $host}", func(c *Config) { c.GlobalAuth.CacheKey = "$host" }},
		{"globalAuth: {cacheDuration: 200 1m}", func(c *Config) { c.GlobalAuth.CacheDuration = "200 1m" }},
		{"globalAuth: {alwaysSetCookie: true}", func(c *Config) { c.GlobalAuth.AlwaysSetCookie = true }},
		{"noAuthLocations: [/x]", func(c *Config) { c.NoAuthLocations = []string{"/x"} }},
		{"limitReqStatusCode: 429", func(c *Config) { c.LimitReqStatusCode = 429 }},
		{"limitConnStatusCode: 429", func(c *Config) { c.LimitConnStatusCode = 429 }},
		{"limitScope: group", func(c *Config) { c.LimitScope = GroupScope }},
		{"snippets: ignore", func(c *Config) { c.Snippets = IgnoreSnippets }},
		{"globalSnippets: {http: 'map $host $a {}'}", func(c *Config) { c.GlobalSnippets.HTTP = "map $host $a {}" }},
		{"globalSnippets: {server: 'deny all;'}", func(c *Config) { c.GlobalSnippets.Server = "deny all;" }},
		{"globalSnippets: {location: 'deny all;'}", func(c *Config) { c.GlobalSnippets.Location = "deny all;" }},
		{"noTLSRedirectLocations: [/x]", func(c *Config) { c.NoTLSRedirectLocations = []string{"/x"} }},
		{"hsts: {enabled: false, maxAge: 5m, includeSubdomains: false, preload: true}", func(c *Config) {
			c.HSTS = HSTS{MaxAge: Duration(5 * time.Minute), Preload: true}
		}},
		{"defaultCertificate: edge/default-tls", func(c *Config) { c.DefaultCertificate = "edge/default-tls" }},
		{"maxBodySize: 0", func(c *Config) { c.MaxBodySize = 0 }},
		{"maxBodySize: 8MiB", func(c *Config) { c.MaxBodySize = 8 * MiB }},
		{`publish: {addresses: [192.0.2.1, "2001:db8::1", edge.example.com], clearOnStop: true, httpsPort: 8443}`, func(c *Config) {
			c.Publish = Publish{Addresses: []string{"192.0.2.1", "2001:db8::1", "edge.example.com"}, ClearOnStop: true, HTTPSPort: 8443}
		}},
		{"upstreams: {allowLoopback: true, allow: [192.0.2.0/24], deny: [10.96.0.0/12]}", func(c *Config) {
			c.Upstreams.AllowLoopback = true
			c.Upstreams.Allow = []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}
			c.Upstreams.Deny = []netip.Prefix{netip.MustParsePrefix("10.96.0.0/12")}
		}},
		{"upstreams: {loadBalance: p2c, serviceUpstream: true, connectTimeout: 1ms, sendTimeout: 2m, readTimeout: 576h}", func(c *Config) {
			c.Upstreams.LoadBalance = "p2c"
			c.Upstreams.ServiceUpstream = true
			c.Upstreams.ConnectTimeout = Duration(time.Millisecond)
			c.Upstreams.SendTimeout, c.Upstreams.ReadTimeout = Duration(2*time.Minute), Duration(576*time.Hour)
		}},
		{"upstreams: {nextUpstream: off, nextUpstreamTries: 0, nextUpstreamTimeout: 10s, retryBudget: off}", func(c *Config) {
			c.Upstreams.NextUpstream = "off"
			c.Upstreams.NextUpstreamTries = 0
			c.Upstreams.NextUpstreamTimeout = Duration(10 * time.Second)
			c.Upstreams.RetryBudget = "off"
		}},
		{"upstreams: {eject: false, ejectFailures: 5, ejectTime: 1s, ejectMaxTime: 1s, retryBudget: 5%}", func(c *Config) {
			c.Upstreams.Eject = false
			c.Upstreams.EjectFailures = 5
			c.Upstreams.RetryBudget = "5%"
			c.Upstreams.EjectTime, c.Upstreams.EjectMaxTime = Duration(time.Second), Duration(time.Second)
		}},
		{"guardLoosePaths: true", func(c *Config) { c.GuardLoosePaths = true }},
		{"upstreams: {requireReferenceGrants: true}", func(c *Config) { c.Upstreams.RequireReferenceGrants = true }},
		{"upstreams: {strictAnswers: true}", func(c *Config) { c.Upstreams.StrictAnswers = true }},
		{"modsecurity: {block: true, required: true}", func(c *Config) { c.ModSecurity = ModSecurity{Block: true, Required: true} }},
		{"metrics: {requests: false}", func(c *Config) { c.Metrics.Requests = false }},
		{"status: {enabled: false, leaseNamespace: edge, leaseName: writer}", func(c *Config) {
			c.Status = Status{LeaseNamespace: "edge", LeaseName: "writer"}
		}},
		{`dns: {servers: [10.0.0.53, "[2001:db8::53]:5353"]}`, func(c *Config) {
			c.DNS.Servers = []netip.AddrPort{netip.MustParseAddrPort("10.0.0.53:53"), netip.MustParseAddrPort("[2001:db8::53]:5353")}
		}},
		{`metrics: {listen: ""}`, func(c *Config) { c.Metrics.Listen = "" }},
		{`metrics: {listen: "[::1]:9000"}`, func(c *Config) { c.Metrics.Listen = "[::1]:9000" }},
		{"stateDir: /srv/state\nruntimeDir: /srv/run", func(c *Config) { c.StateDir, c.RuntimeDir = "/srv/state", "/srv/run" }},
		{"log: {level: debug, format: json}", func(c *Config) { c.Log = Log{Level: Debug, Format: JSON} }},
		{"reconcile: {window: 1ms, maxDelay: 1s}", func(c *Config) {
			c.Reconcile = Reconcile{Window: Duration(time.Millisecond), MaxDelay: Duration(time.Second)}
		}},
	} {
		t.Run(c.yaml, func(t *testing.T) {
			want := Default()
			c.set(&want)
			got, err := Load(writeConfigFile(t, c.yaml), nil, SourceOptional)
			if err != nil {
				t.Fatal(err)
			}
			expectConfig(t, want, got)
		})
	}
}

// TestBadValues compares the complete error messages, because administrators depend on them. An error starts with the file and the line, as
// in "F:1", where "F" stands for the file's path.
func TestBadValues(t *testing.T) {
	for _, c := range []struct{ yaml, want string }{
		{"manifest: [/a]", "F:1: manifest: unknown key: did you mean manifests?"},
		{"INGRESSCLASS: x", "F:1: INGRESSCLASS: unknown key: write ingressClass"},
		{"mode: managed", "F:1: mode: unknown key: write proxy: {mode: …}"},
		{"proxy.mode: managed", "F:1: proxy.mode: unknown key: write proxy: {mode: …}"},
		{"vip.nopreempt: true", "F:1: vip.nopreempt: unknown key: write vip: {nopreempt: …}"},
		{"vip.noprempt: true", "F:1: vip.noprempt: unknown key: did you mean vip: {nopreempt: …}?"},
		{"status.enabled: false", "F:1: status.enabled: unknown key: write status: {enabled: …}"},
		{"metrics.remote.listen: x", "F:1: metrics.remote.listen: unknown key: write metrics: {remote: {listen: …}}"},
		{"metrics: {remote.listen: x}", "F:1: metrics.remote.listen: unknown key: write remote: {listen: …}"},
		{"metrics.remote: {listen: x}", "F:1: metrics.remote: unknown key: write metrics: {remote: …}"},
		{"proxy: {nopreempt: true}", "F:1: proxy.nopreempt: unknown key: write vip: {nopreempt: …} at the top level"},
		{"\nproxy:\n  mdoe: managed", "F:3: proxy.mdoe: unknown key: did you mean proxy.mode?"},
		{"xyzzy: 1", "F:1: xyzzy: unknown key: 'headgate help keys' lists the keys"},
		{"gossip: {cluster: edge}\nloadBalancer: {directReturn: false}\nloadBalancer: {perNamespace: 3}",
			"F:3: loadBalancer: written twice (first in line 2): move its keys into that section, and remove this line"},
		{"sslRedirect: true\nsslRedirect: false", "F:2: sslRedirect: written twice (first in line 1): keep one"},
		{"a: b: c", "F:1: not YAML: mapping values are not allowed in this context"},
		{"```yaml\nmanifests: [m]\n```\n", "F:1: not YAML: found character that cannot start any token; remove the lines with ```, " +
			"which are the fence of a Markdown code block"},
		{"manifests: [m]\nproxy:\n\tmode: managed\n", "F:3: not YAML: found character that cannot start any token; indent with spaces, not tabs"},
		{"stateDir: /s\nproxy: {mode: managed\nlog: {}\n", "F:2: not YAML: did not find expected ',' or '}'"},
		// In the next two cases, "hunter2" is a secret that the message must not quote.
		{
			"stateDir: /s\rvip: {notify: [*hunter2]}",
			"F:2: not YAML: an alias has no complete anchor before it: put a value that begins with * into quotes",
		},
		{"vip: {notify: /bin/page --token hunter2}", "F:1: vip.notify: found text, but expected a list: write its entries in [ ]"},
		// The next two files are UTF-16. The first has a comment line and then "a: [". The second lacks the byte order mark.
		{"\xff\xfe#\x00\n\x00a\x00:\x00 \x00[\x00", "F:2: not YAML: did not find expected node content"},
		{"a\x00:\x00", "F:1: not YAML: it " + textfile.HasZeroBytes},
		{"a: [", "F:1: not YAML: did not find expected node content"},
		{"stateDir: /s\nproxy: mode: managed\n", "F:2: not YAML: mapping values are not allowed in this context"},
		{"sslRedirect: true\n---\nsslRedirect: false", "F:2: more than one YAML document: keep one, without ---"},
		{"- a", "F:1: found a list, but expected a section with keys: write {kubeconfig: …}"},
		{"proxy: managed", `F:1: proxy: found text, but expected a section with keys: write {mode: …}`},
		{"manifests: /a", `F:1: manifests: found text, but expected a list: write its entries in [ ]`},
		{"manifests:", "F:1: manifests: no value: remove the key to get the default, or write [] or a list"},
		{"manifests: [\"\"]", "F:1: manifests[0]: the path is empty: write a folder"},
		{"manifests: [/a, /a/]", `F:1: manifests[1]: "/a/" is listed twice: keep one`},
		{"kubeconfig: 5", `F:1: kubeconfig: found a number, but expected text (in quotes, such as "x")`},
		{"kubeconfig: [a]", `F:1: kubeconfig: found a list, but expected text (in quotes, such as "x")`},
		{"namespaces: [Shop]", `F:1: namespaces[0]: "Shop" is not a namespace: write a DNS label such as shop`},
		{"ingressClass: \"\"", `F:1: ingressClass: "" is not a class name: write letters, digits, '-', '_' and '.', such as headgate`},
		{"controllerNames: []", "F:1: controllerNames: the list is empty: write [headgate.io/ingress] or leave out the key"},
		{
			"controllerNames: [headgate]",
			`F:1: controllerNames[0]: "headgate" is not a controller name: write domain/path, such as headgate.io/ingress`,
		},
		{
			"annotationsPrefix: a.io/",
			`F:1: annotationsPrefix: "a.io/" is not a DNS name: write one without a slash, such as nginx.ingress.kubernetes.io`,
		},
		{"sslRedirect: \"yes\"", `F:1: sslRedirect: found text, but expected true or false`},
		{"listeners: {http: [], https: []}", "F:1: listeners: both lists are empty: write at least one address, such as http: [\"0.0.0.0:80\"]"},
		{
			"listeners: {http: [], h2c: true}",
			"F:1: listeners.h2c: h2c uses the addresses of listeners.http, which is empty: add an address there, or set h2c: false",
		},
		{
			"listeners: {https: [], http3: true}",
			"F:1: listeners.http3: HTTP/3 uses the addresses of listeners.https, which is empty: add an address there, or set http3: false",
		},
		{"listeners: {http: [\":80\"]}", `F:1: listeners.http[0]: ":80" lacks the address: write 0.0.0.0:80 for IPv4, [::]:80 for IPv6`},
		{
			"listeners: {http: [\"localhost:80\"]}",
			`F:1: listeners.http[0]: "localhost:80" is not address:port: write one such as 0.0.0.0:80 or [::]:80`,
		},
		{
			"listeners: {http: [\"127.0.0.1:70000\"]}",
			`F:1: listeners.http[0]: "127.0.0.1:70000" is not address:port: write one such as 0.0.0.0:80 or [::]:80`,
		},
		{"listeners: {http: [127.0.0.1]}", "F:1: listeners.http[0]: 127.0.0.1 lacks a port from 1 to 65535: write 127.0.0.1:8080"},
		// 0.0.0.0:443 is also the default of listeners.https.
		{"listeners: {http: [\"0.0.0.0:443\"]}", "F:1: listeners.https[0]: 0.0.0.0:443 is already in listeners.http[0]: keep one"},
		{"listeners: {http: [\"[fe80::1%eth0]:80\"]}", `F:1: listeners.http[0]: "[fe80::1%eth0]:80" has a zone: write an address without %`},
		{"proxy: {mode: auto}", `F:1: proxy.mode: "auto" is not known: write external or managed`},
		{
			"proxy: {stopWithDaemon: true}",
			"F:1: proxy.stopWithDaemon: this key works only with proxy.mode managed, because systemd stops an external proxy: " +
				"remove the key, or change proxy.mode",
		},
		{
			"proxy: {binary: nginx}",
			`F:1: proxy.binary: "nginx" is not an absolute path of letters, digits and ._+-: write one such as /usr/sbin/nginx`,
		},
		{
			"proxy: {modules: [\"/a;b.so\"]}",
			`F:1: proxy.modules[0]: "/a;b.so" is not an absolute path of letters, digits and ._+-: ` +
				`write one such as /usr/lib/nginx/modules/ndk_http_module.so`,
		},
		{
			"proxy: {luaPath: \"/a b\"}",
			`F:1: proxy.luaPath: "/a b" is not a Lua search path: write patterns such as /usr/share/lua/5.1/?.lua, with ';' between them`,
		},
		{
			"proxy: {luaCPath: \"/a'\"}",
			`F:1: proxy.luaCPath: "/a'" is not a Lua search path: write patterns such as /usr/share/lua/5.1/?.lua, with ';' between them`,
		},
		{"proxy: {user: \"a b\"}", `F:1: proxy.user: "a b" is not a user name: write one such as www-data`},
		{"proxy: {workerProcesses: auto}", `F:1: proxy.workerProcesses: found text, but expected a whole number`},
		{"proxy: {workerProcesses: -1}", "F:1: proxy.workerProcesses: -1 is out of range: write a value from 0 to 1024"},
		{"proxy: {workerConnections: 10}", "F:1: proxy.workerConnections: 10 is out of range: write a value from 64 to 1048576"},
		{"proxy: {stateMemory: 32MB}", `F:1: proxy.stateMemory: "32MB" is not a size: write a whole number and KiB, MiB or GiB, such as 32MiB`},
		{"proxy: {stateMemory: 33554432}", `F:1: proxy.stateMemory: found a number, but expected a size such as 32MiB`},
		{"proxy: {stateMemory: 1KiB}", "F:1: proxy.stateMemory: 1KiB is out of range: write a value from 1MiB to 16GiB"},
		{
			"trustedProxies:\n- 10.0.0.0/8\n- 10.0.0.1/8",
			`F:3: trustedProxies[1]: "10.0.0.1/8" has host bits set: write 10.0.0.0/8 for the network, or 10.0.0.1/32 for the single address`,
		},
		{
			"trustedProxies: [10.0.0.1]",
			`F:1: trustedProxies[0]: "10.0.0.1" is an address, not a network: ` +
				`write 10.0.0.1/32 for this single address, or a network such as 10.0.0.0/8`,
		},
		{"trustedProxies: [all]", `F:1: trustedProxies[0]: "all" is not a CIDR: write one such as 10.0.0.0/8 or 2001:db8::/32`},
		{
			"trustedProxies: [\"::ffff:10.0.0.0/104\"]", `F:1: trustedProxies[0]: "::ffff:10.0.0.0/104" mixes IPv4 and IPv6: write the IPv4 network`,
		},
		{"useForwardedHeaders: 1", `F:1: useForwardedHeaders: found a number, but expected true or false`},
		{"errorBackend: x", `F:1: errorBackend: "x" is not the name of a Service: write namespace/name`},
		{"globalAuth: {url: 'http://a..b/'}", `F:1: globalAuth.url: "a..b" is not a valid host; write a DNS name or an address`},
		{
			"noTLSRedirectLocations: [x]",
			`F:1: noTLSRedirectLocations[0]: "x" is not a path prefix: write one that begins with '/' and has no spaces`,
		},
		{"hsts: {maxAge: 31536000}", `F:1: hsts.maxAge: found a number, but expected a duration such as 20ms or 60s`},
		{"hsts: {maxAge: 1500ms}", "F:1: hsts.maxAge: 1.5s is not in whole seconds (RFC 6797): write one such as 31536000s"},
		{"hsts: {maxAge: -1s}", `F:1: hsts.maxAge: "-1s" is not a duration: write a number and ms, s, m or h, such as 20ms`},
		{"defaultCertificate: tls", `F:1: defaultCertificate: "tls" does not name a Secret: write namespace/name`},
		{"maxBodySize: 1m", `F:1: maxBodySize: "1m" is not a size: write a whole number and KiB, MiB or GiB, such as 32MiB`},
		{
			"publish: {addresses: [\"a:80\"]}",
			`F:1: publish.addresses[0]: "a:80" is not an IP address or a DNS name in lower case, without a port: write one such as 192.0.2.10`,
		},
		{
			"publish: {addresses: [0.0.0.0]}",
			`F:1: publish.addresses[0]: "0.0.0.0" is not an address that clients can reach: write the address that clients connect to`,
		},
		{"publish: {httpsPort: 0}", "F:1: publish.httpsPort: 0 is out of range: write a value from 1 to 65535"},
		{"upstreams: {allow: [x]}", `F:1: upstreams.allow[0]: "x" is not a CIDR: write one such as 10.0.0.0/8 or 2001:db8::/32`},
		{
			"upstreams: {loadBalance: ip_hash}",
			`F:1: upstreams.loadBalance: "ip_hash" is not known: write adaptive or round_robin or least_conn or p2c or ewma or random`,
		},
		{"upstreams: {readTimeout: 0s}", "F:1: upstreams.readTimeout: 0s is out of range: write a value from 1ms to 2073600s"},
		{
			"upstreams: {nextUpstream: sometimes}",
			`F:1: upstreams.nextUpstream: "sometimes" is not a valid condition; write words such as "error timeout http_502", or "off"`,
		},
		{"upstreams: {nextUpstreamTries: 101}", "F:1: upstreams.nextUpstreamTries: 101 is out of range: write a value from 0 to 100"},
		{
			"upstreams: {retryBudget: lots}",
			`F:1: upstreams.retryBudget: "lots" is not a valid budget; write a percentage from "1%" to "100%", or "off"`,
		},
		// ejectTime is the lower limit of ejectMaxTime, whose default is 300s.
		{"upstreams: {ejectTime: 10m}", "F:1: upstreams.ejectMaxTime: 300s is out of range: write a value from 600s to 86400s"},
		{"status: {leaseNamespace: \"\"}", `F:1: status.leaseNamespace: "" is not a namespace: write a DNS label such as headgate-system`},
		{"status: {leaseName: A}", `F:1: status.leaseName: "A" is not a name of a Lease: write a DNS name such as edge-status`},
		{
			"dns: {servers: [ns.example.com]}", `F:1: dns.servers[0]: "ns.example.com" is not address:port: write one such as 0.0.0.0:80 or [::]:80`,
		},
		{"healthChecks: {concurrency: 0}", "F:1: healthChecks.concurrency: 0 is out of range: write a value from 1 to 65536"},
		{"lossGuard: {share: 101}", "F:1: lossGuard.share: 101 is out of range: write a value from 1 to 100"},
		{"lossGuard: {minimum: 0}", "F:1: lossGuard.minimum: 0 is out of range: write a value from 1 to 1000000"},
		{"lossGuard: {window: 1ms}", "F:1: lossGuard.window: 1ms is out of range: write a value from 100ms to 600s"},
		{"lossGuard: {hold: 1h}", "F:1: lossGuard.hold: 3600s is out of range: write a value from 1s to 600s"},
		{"lossGuard: {maxAge: 1s}", "F:1: lossGuard.maxAge: 1s is out of range: write a value from 60s to 31536000s"},
		{"metrics: {listen: \":9790\"}", `F:1: metrics.listen: ":9790" is not address:port: write 127.0.0.1:9790, or "" to turn metrics off`},
		{
			"metrics: {listen: \"0.0.0.0:9790\"}",
			"F:1: metrics.listen: 0.0.0.0:9790 is not a loopback address: write 127.0.0.1:9790; to scrape from elsewhere, set metrics.remote.listen",
		},
		{"stateDir: var", `F:1: stateDir: "var" is not an absolute path of letters, digits and ._+-: write one such as /var/lib/headgate`},
		{
			"stateDir: /x/\nruntimeDir: /x",
			"F:2: runtimeDir: this is the same folder as stateDir: " +
				"write another folder, because stateDir must survive a reboot and runtimeDir must not",
		},
		{"stateDir: /", "F:1: stateDir: the root folder cannot be used: write a folder that only headgate uses"},
		{
			"runtimeDir: /" + strings.Repeat("r", 80),
			"F:1: runtimeDir: the path has 81 bytes, but the socket paths in this folder allow at most 80: write a shorter path",
		},
		{"log: {level: verbose}", `F:1: log.level: "verbose" is not known: write debug or info or warn or error`},
		{"log: {format: xml}", `F:1: log.format: "xml" is not known: write text or json or journal`},
		{"reconcile: {window: 2s, maxDelay: 5s}", "F:1: reconcile.window: 2s is out of range: write a value from 1ms to 1s"},
		{"reconcile: {window: 0s}", "F:1: reconcile.window: 0s is out of range: write a value from 1ms to 1s"},
		// reconcile.window, whose default is 20ms, is the lower limit of maxDelay.
		{"reconcile: {maxDelay: 1ms}", "F:1: reconcile.maxDelay: 1ms is out of range: write a value from 20ms to 10s"},
		{
			"sslRedirect: 1\nhttps: x",
			"F:1: sslRedirect: found a number, but expected true or false\nF:2: https: unknown key: write listeners: {https: …}",
		},
	} {
		t.Run(c.yaml, func(t *testing.T) {
			file := writeConfigFile(t, c.yaml)
			_, err := Load(file, nil, SourceOptional)
			if err == nil {
				t.Fatal("no error")
			}
			if got := strings.ReplaceAll(err.Error(), file, "F"); got != c.want {
				t.Errorf("error:\n%s\nwant:\n%s", got, c.want)
			}
		})
	}
}

func TestPrecedence(t *testing.T) {
	file := writeConfigFile(t, "ingressClass: file\nproxy: {workerProcesses: 1, user: file}\ntrustedProxies: [10.0.0.0/8]\n")
	t.Setenv("HEADGATE_INGRESSCLASS", "variable")
	t.Setenv("HEADGATE_PROXY_WORKERPROCESSES", "2")
	t.Setenv("HEADGATE_TRUSTEDPROXIES", "192.0.2.0/24, 198.51.100.0/24")
	t.Setenv("HEADGATE_HSTS_MAXAGE", "5s")
	t.Setenv("HEADGATE_METRICS_LISTEN", "")
	t.Setenv("HEADGATE_LISTENERS_HTTPS", "")
	t.Setenv("HEADGATE_TEST_ANYTHING", "variables with this prefix are ignored")
	got, err := Load(file, []Override{
		{Flag: "--set", Key: "proxy.workerProcesses", Value: "3"},
		{Flag: "--manifests", Key: "manifests", Value: []string{"/with,comma", "/b"}},
		{Flag: "--set", Key: "maxBodySize", Value: "2MiB"},
	}, SourceRequired)
	if err != nil {
		t.Fatal(err)
	}
	want := Default()
	want.IngressClass = "variable"
	want.Proxy.WorkerProcesses = 3
	want.Proxy.User = "file"
	want.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("198.51.100.0/24")}
	want.HSTS.MaxAge = Duration(5 * time.Second)
	want.Metrics.Listen = ""
	want.Listeners.HTTPS = []netip.AddrPort{}
	want.Manifests = []string{"/with,comma", "/b"}
	want.MaxBodySize = 2 * MiB
	expectConfig(t, want, got)
}

func TestErrorsNameTheVariableOrFlag(t *testing.T) {
	for name, c := range map[string]struct {
		env, key    string // the value is set either in this environment variable, or for this key with --set
		value, want string
	}{
		"bad variable": {
			env: "HEADGATE_PROXY_MODE", value: "auto", want: `HEADGATE_PROXY_MODE: proxy.mode: "auto" is not known: write external or managed`,
		},
		"number": {
			env: "HEADGATE_PROXY_WORKERPROCESSES", value: "",
			want: `HEADGATE_PROXY_WORKERPROCESSES: proxy.workerProcesses: "" is not a number: write a whole number`,
		},
		"boolean": {
			env: "HEADGATE_SSLREDIRECT", value: "maybe", want: `HEADGATE_SSLREDIRECT: sslRedirect: "maybe" is neither true nor false`,
		},
		"entry of a list": {
			env: "HEADGATE_TRUSTEDPROXIES", value: "10.0.0.0/8,x",
			want: `HEADGATE_TRUSTEDPROXIES: trustedProxies[1]: "x" is not a CIDR: write one such as 10.0.0.0/8 or 2001:db8::/32`,
		},
		"flag": {
			key: "log.level", value: "loud", want: `--set: log.level: "loud" is not known: write debug or info or warn or error`,
		},
		"unknown --set": {key: "proxy", value: "x", want: "--set: proxy: unknown key: 'headgate help keys' lists the keys"},
	} {
		t.Run(name, func(t *testing.T) {
			var overrides []Override
			if c.env != "" {
				t.Setenv(c.env, c.value)
			} else {
				overrides = []Override{{Flag: "--set", Key: c.key, Value: c.value}}
			}
			_, err := Load(writeConfigFile(t, ""), overrides, SourceOptional)
			if err == nil || err.Error() != c.want {
				t.Errorf("error: %v\nwant:  %s", err, c.want)
			}
		})
	}
}

// The daemon needs exactly one source of objects: a kubeconfig, or folders of manifests.
func TestSources(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "no.yaml")
	if _, err := Load(missing, nil, SourceRequired); err == nil || !strings.Contains(err.Error(), "does not exist: create it") {
		t.Errorf("missing --config: %v", err)
	}
	if _, err := Load(writeConfigFile(t, ""), nil, SourceRequired); err == nil ||
		!strings.Contains(err.Error(), "no source of objects: write \"kubeconfig: FILE\"") {
		t.Errorf("want an error if neither source is set, got %v", err)
	}
	both := writeConfigFile(t, "kubeconfig: /k\nmanifests: [/m]")
	_, err := Load(both, nil, SourceRequired)
	want := both + ":2: manifests: kubeconfig is set as well, but only one source of objects is allowed: remove kubeconfig (" + both +
		":1) or manifests (" + both + ":2)"
	if err == nil || err.Error() != want {
		t.Errorf("both: %v\nwant: %s", err, want)
	}
	filtered := writeConfigFile(t, "manifests: [/m]\nnamespaces: [shop]")
	if _, err := Load(filtered, nil, SourceRequired); err == nil || !strings.HasPrefix(err.Error(), filtered+":2: namespaces: ") {
		t.Errorf("want an error for namespaces together with manifests, got %v", err)
	}
	if _, err := Load(t.TempDir(), nil, SourceRequired); err == nil {
		t.Error("a folder as configuration file: no error")
	}
	if _, err := os.Stat(DefaultFile); err == nil {
		// headgate is installed on this machine, so the remaining cases would read its real configuration.
		t.Skipf("%s exists on this machine: the rest needs it to be missing", DefaultFile)
	}
	if _, err := Load("", nil, SourceRequired); err == nil ||
		!strings.Contains(err.Error(), DefaultFile+" does not exist: give --kubeconfig") {
		t.Errorf("no default file, no source: %v", err)
	}
	if _, err := Load("", []Override{{Flag: "--manifests", Key: "manifests", Value: []string{"/m"}}}, SourceRequired); err != nil {
		t.Errorf("no default file, but --manifests: %v", err)
	}
}

func TestSize(t *testing.T) {
	for text, want := range map[string]Size{"0": 0, "1B": 1, "1KiB": KiB, "1536KiB": 1536 * KiB, "32MiB": 32 * MiB, "2GiB": 2 * GiB} {
		got, err := ParseSize(text)
		if err != nil || got != want {
			t.Errorf("ParseSize(%q) = %d, %v; want %d", text, got, err, want)
		}
		if got.String() != text {
			t.Errorf("%q is printed as %q", text, got)
		}
	}
	for _, text := range []string{"", "1", "-1MiB", "+1MiB", "1.5GiB", "1 MiB", "1mib", "MiB", "9223372036854775807GiB", "8589934592GiB"} {
		if got, err := ParseSize(text); err == nil {
			t.Errorf("ParseSize(%q) = %d; want an error", text, got)
		}
	}
}

func FuzzLoad(f *testing.F) {
	for _, k := range Keys() {
		section, leaf, nested := strings.Cut(k.Name, ".")
		if nested {
			f.Add(section + ": {" + leaf + ": " + k.Example + "}")
		} else {
			f.Add(k.Name + ": " + k.Example)
		}
	}
	f.Add("a: &a [*a]")
	f.Add("<<: {kubeconfig: x}")
	f.Add("? [a]\n: b")
	f.Add("proxy: &p {mode: managed}\nhsts: *p")
	f.Add("manifests: !!binary aGk=")
	f.Fuzz(func(t *testing.T, text string) {
		c, err := Load(writeConfigFile(t, text), nil, SourceOptional)
		if err != nil {
			if strings.TrimSpace(err.Error()) == "" {
				t.Error("the error message is empty")
			}
			return
		}
		if again := validate(&c); len(again) > 0 {
			t.Errorf("Load accepted an invalid configuration: %v", again)
		}
	})
}

func FuzzSize(f *testing.F) {
	for _, seed := range []string{"0", "1B", "32MiB", "1m", "9223372036854775807B"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		size, err := ParseSize(text)
		if err != nil {
			return
		}
		if again, err := ParseSize(size.String()); err != nil || again != size {
			t.Errorf("%q → %s → %d, %v", text, size, again, err)
		}
	})
}

// On a host without IPv6, the default IPv6 listeners are dropped, but an explicitly configured IPv6 listener is an error.
func TestAHostWithoutIPv6(t *testing.T) {
	host := Host{NoIPv6: true}
	c, err := host.Load(writeConfigFile(t, ""), nil, SourceOptional)
	if err != nil {
		t.Fatal(err)
	}
	want := Default()
	// The first default listener of each scheme is the IPv4 one.
	want.Listeners.HTTP, want.Listeners.HTTPS = want.Listeners.HTTP[:1], want.Listeners.HTTPS[:1]
	expectConfig(t, want, c)

	for _, c := range []struct{ yaml, want string }{
		{`listeners: {http: ["[::]:80"]}`, ":1: listeners.http[0]: [::]:80 is an IPv6 address, but IPv6 is disabled in this host's kernel"},
		{`listeners: {https: ["0.0.0.0:443", "[2001:db8::1]:443"]}`, ":1: listeners.https[1]: [2001:db8::1]:443 is an IPv6 address"},
	} {
		file := writeConfigFile(t, c.yaml)
		if _, err := host.Load(file, nil, SourceOptional); err == nil || !strings.HasPrefix(err.Error(), file+c.want) {
			t.Errorf("%s: %v", c.yaml, err)
		}
		if _, err := Load(file, nil, SourceOptional); err != nil {
			t.Errorf("%s on a host with IPv6: %v", c.yaml, err)
		}
	}
}

func TestFieldErrorNamesTheKeyOnce(t *testing.T) {
	for _, c := range []struct{ place, key, want string }{
		{"--manifests", "manifests", "--manifests: m"},
		{"--state-dir", "stateDir", "--state-dir: m"},
		{"--set", "stateDir", "--set: stateDir: m"},
		{"--proxy-mode", "proxy.mode", "--proxy-mode: proxy.mode: m"},
		{"--manifests", "manifests[1]", "--manifests: manifests[1]: m"},
		{"HEADGATE_STATEDIR", "stateDir", "HEADGATE_STATEDIR: stateDir: m"},
		{"f.yaml:3", "stateDir", "f.yaml:3: stateDir: m"},
		{"", "stateDir", "stateDir: m"},
		{"f.yaml", "", "f.yaml: m"},
	} {
		if got := (&FieldError{Place: c.place, Key: c.key, Message: "m"}).Error(); got != c.want {
			t.Errorf("%q, want %q", got, c.want)
		}
	}
}

// One Load must report unknown keys, wrong types and invalid values together, but no error that only follows from another. For example, the
// invalid address "foo" must not also cause the error that both lists of listeners are empty. Each expected error is written as its line
// number and its key.
func TestAllMistakesAtOnce(t *testing.T) {
	file := writeConfigFile(t, `typo: 1
proxy: {mode: auto, workerConnections: many}
listeners: {http: [foo], https: []}
stateDir: here
`)
	_, err := Load(file, []Override{{Flag: "--manifests", Key: "manifests", Value: []string{"m"}}}, SourceRequired)
	if err == nil {
		t.Fatal("no error")
	}
	var got []string
	for line := range strings.Lines(err.Error()) {
		place, message, _ := strings.Cut(strings.TrimPrefix(line, file+":"), ": ")
		key, _, _ := strings.Cut(message, ": ")
		got = append(got, place+" "+key)
	}
	// Mistakes in the file's structure come first, then values that cannot be parsed, and then values that are not allowed.
	want := []string{"1 typo", "2 proxy.workerConnections", "3 listeners.http[0]", "2 proxy.mode", "4 stateDir"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
}

func TestChangesNameTheKeys(t *testing.T) {
	old, next := Default(), Default()
	if got := old.Changes(next); len(got) != 0 {
		t.Errorf("want no changes between equal configurations, got %v", got)
	}
	next.Kubeconfig = "/other"
	next.Log.Level = Debug
	next.VIP.Interface = "eth0"
	next.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
	next.Upstreams.EjectFailures = 7
	var names []string
	for _, k := range old.Changes(next) {
		names = append(names, k.Name+" by "+string(k.Change))
	}
	want := []string{
		"kubeconfig by restart", "trustedProxies by reload", "upstreams.ejectFailures by reload",
		"vip.interface by restart of headgate-vip", "log.level by reload",
	}
	if diff := cmp.Diff(want, names); diff != "" {
		t.Error(diff)
	}
	got := old.Reloaded(next)
	if remainingChanges := got.Changes(next); len(remainingChanges) != 1 || remainingChanges[0].Name != "kubeconfig" {
		t.Errorf("after a reload, want only kubeconfig to differ, got %v", remainingChanges)
	}
	if got.Kubeconfig != "" {
		t.Errorf("a reload must keep the old kubeconfig, got %q", got.Kubeconfig)
	}
	if got.Log.Level != Debug {
		t.Errorf("a reload must apply the new log level, got %v", got.Log.Level)
	}
	if len(old.TrustedProxies) != 0 {
		t.Errorf("a reload must not modify the old configuration, but it now trusts %v", old.TrustedProxies)
	}
	for _, k := range Keys() {
		switch k.Change {
		case ByReload, ByRestart, ByVIPRestart:
		default:
			t.Errorf("%s: Change is %q", k.Name, k.Change)
		}
		_ = old.Value(k.Name) // panics if the key has no field
	}
}

// Commands need runtimeDir to reach the socket of a running daemon, even if the rest of the configuration is invalid.
func TestRuntimeDirIsFoundInAnInvalidFile(t *testing.T) {
	for _, c := range []struct {
		text      string
		overrides []Override
		want      string
		found     bool
	}{
		{text: "runtimeDir: /run/x\nlog: {level: loud}\n", want: "/run/x", found: true},
		{text: "log: {level: loud}\n", want: "/run/headgate", found: true},
		{text: "no: [yaml", want: "/run/headgate", found: true},
		{
			text: "runtimeDir: /run/x\n", overrides: []Override{{Flag: "--runtime-dir", Key: "runtimeDir", Value: "/run/y"}},
			want: "/run/y", found: true,
		},
		{text: "runtimeDir: relative\n", want: "", found: false},
		{text: "runtimeDir: [list]\n", want: "/run/headgate", found: true}, // a value that is not text is ignored
	} {
		got, found := RuntimeDirOf(writeConfigFile(t, c.text), c.overrides)
		if got != c.want || found != c.found {
			t.Errorf("%q: got %q, %t; want %q, %t", c.text, got, found, c.want, c.found)
		}
	}
	if got, found := RuntimeDirOf("", nil); got != "/run/headgate" || !found {
		t.Errorf("no file: %q, %v", got, found)
	}
	fileWithTypo := writeConfigFile(t, "stateDir: /srv/state\nruntimeDir: /run/x\ntypo: 1\n")
	if got, found := StateDirOf(fileWithTypo, nil); got != "/srv/state" || !found {
		t.Errorf("stateDir: got %q, %t; want /srv/state", got, found)
	}
	if got, found := StateDirOf("", []Override{{Flag: "--state-dir", Key: "stateDir", Value: "relative"}}); found {
		t.Errorf("a relative stateDir: %q", got)
	}
}

func TestOnlyCheckEnvironmentRefusesAnUnknownVariable(t *testing.T) {
	t.Setenv("HEADGATE_PROXYMODE", "x")
	if _, err := Load(writeConfigFile(t, ""), nil, SourceOptional); err != nil {
		t.Errorf("Load fails: %v", err)
	}
	const want = "environment: HEADGATE_PROXYMODE: unknown variable: did you mean HEADGATE_PROXY_MODE?"
	if err := CheckEnvironment(); err == nil || err.Error() != want {
		t.Errorf("error: %v\nwant:  %s", err, want)
	}
}

func TestYesAndNoAreBooleansOnlyWhereOneIsExpected(t *testing.T) {
	t.Setenv("HEADGATE_ALLOWAPPLY", "no")
	c, err := Load(writeConfigFile(t, "standalone: yes\nhsts: {enabled: No}\ningressClass: no"), nil, SourceOptional)
	if err != nil || !c.Standalone || c.HSTS.Enabled || c.AllowApply || c.IngressClass != "no" {
		t.Errorf("standalone %t, hsts %t, allowApply %t, class %q, error %v", c.Standalone, c.HSTS.Enabled, c.AllowApply, c.IngressClass, err)
	}
}
