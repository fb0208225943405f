package policy_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// This test covers `headgate plugin new` and `headgate plugin test`. It runs the test cases of the example plugins and of
// testdata/plugins, which guard the stability of the Lua plugin API.
func TestPluginCommands(t *testing.T) {
	t.Parallel()
	product.DependOnSources(t, "examples/plugins")
	dir := t.TempDir()
	run := func(wantExitCode int, args ...string) string {
		t.Helper()
		cmd := exec.Command(product.Binary(), args...)
		cmd.Dir, cmd.Env = dir, product.Environment()
		out, _ := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != wantExitCode {
			t.Fatalf("%q: exit code %d, want %d\n%s", args, cmd.ProcessState.ExitCode(), wantExitCode, out)
		}
		return string(out)
	}
	run(0, "plugin", "new", "tenant")
	expectOutputContains(t, run(1, "plugin", "new", "tenant.lua"), "tenant.lua exists already")

	// The 59 cases are in the files <plugin>.test.yaml.
	product.Must(t, os.CopyFS(dir, os.DirFS("../../../examples/plugins")))
	product.Must(t, os.CopyFS(dir, os.DirFS("testdata/plugins")))
	output := run(0, "plugin", "test", "tenant.lua", "metered.lua", "interface.lua", "ban.lua", "banner.lua", "audit.lua",
		"crowd.lua", "crowdsec.lua", "reshape.lua", "blocklist.lua")
	expectOutputContains(t, output, "59 passed, 0 failed")

	// A test case can set the Host header. The first two cases use the same host, and each must still get its own backend.
	product.Replace(t, filepath.Join(dir, "host.lua"), `return { access = function(r) if r.host ~= "shop.test" then r:respond(421) end end }`)
	product.Replace(t, filepath.Join(dir, "host.test.yaml"), `
- {name: first, request: {headers: {Host: shop.test}}, backend: {status: 201}, expect: {status: 201}}
- {name: second, request: {headers: {host: "Shop.test:8080"}}, backend: {status: 202}, expect: {status: 202}}
- {name: another host, request: {headers: {Host: blog.test}}, expect: {status: 421}}`)
	expectOutputContains(t, run(0, "plugin", "test", "host.lua"), "3 passed, 0 failed")

	// A plugin that fails a case or does not load gives the exit code 1. A mistake in the test file gives 3, the code for wrong usage.
	product.Replace(t, filepath.Join(dir, "metered.lua"), `return { access = function(r) r:respond(r.nothing) end }`)
	expectOutputContains(t, run(1, "plugin", "test", "metered.lua"),
		"FAIL metered: the header is required", "response: status is 500, expected 400", "metered.lua:1: there is no r.nothing")
	product.Replace(t, filepath.Join(dir, "metered.lua"), "local http = require 'resty.http'\nreturn { log = http.log }")
	expectOutputContains(t, run(1, "plugin", "test", "metered.lua"), "metered.lua:1: there is no global require")
	product.Replace(t, filepath.Join(dir, "metered.test.yaml"), "- {name: a, expcet: {}}")
	expectOutputContains(t, run(3, "plugin", "test", "metered.lua"), `unknown field "expcet"`)
}

// pluginSite has its own daemon, because the tests count nginx reloads and restart it.
type pluginSite struct {
	*site
	dir string
}

func (s pluginSite) writePlugin(name, source string) {
	product.Replace(s.t, filepath.Join(s.dir, name+".lua"), source)
	s.edits.Add(1) // raising this counter makes the next request wait until the proxy has the change
}

func (s pluginSite) routeWithPlugin(name, entry string) {
	s.applyPolicy(name, "plugins: [{"+entry+"}]")
	s.applyIngress(name, "/"+name, name)
}

func expectOutputContains(t *testing.T, output string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(output, part) {
			t.Errorf("%q is missing in\n%s", part, output)
		}
	}
}

func pluginRespondingWith(status int) string {
	return fmt.Sprintf("return { access = function(r) r:respond(%d) end }", status)
}

func TestPlugins(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(product.PublicDir(t), "plugins")
	d := newDaemon(t, "pluginDir: "+dir)
	s := pluginSite{d.addSite(t), dir}
	s.routeWithPlugin("p", "name: p")
	s.applyGateway("")
	s.applyHTTPRoute("r", "", ruleWithPolicies("/", "p"))
	d.Start()
	s.expectResponse(get("/p"), "503") // the plugin does not exist yet, so the route fails closed
	s.awaitProblem("p", "PluginNotFound")
	product.Must(t, os.Mkdir(dir, 0o755))
	reloads := s.Status(t).Reloads

	// The first four groups of tests add, change and remove plugins, which must never reload nginx. The later groups may reload it.
	s.testEdits()
	s.testApplyCommands()
	s.testCountersPerPolicy()
	s.testRequestHandling()
	if now := s.Status(t).Reloads; !maps.Equal(now, reloads) {
		t.Errorf("reloads: %v, at first %v", now, reloads)
	}
	s.testOutgoingCalls()
	s.testCrowdSecPlugin()
	s.testCrowdPlugin()
	s.testWithCompressionAndCache()
	s.testSetBody()

	// The last good version of a broken plugin survives a restart, as does a plugin that was installed with `headgate apply`.
	s.writePlugin("p", pluginRespondingWith(201))
	s.expectResponse(get("/p"), "201")
	s.writePlugin("p", "return {")
	d.Stop()
	d.Start()
	s.edits.Add(1)
	s.expectResponse(get("/p"), "201")
	s.expectResponse(get("/applied"), "202") // testApplyCommands has installed this plugin
}

func (s pluginSite) testEdits() {
	s.writePlugin("p", pluginRespondingWith(201))
	s.expectResponse(get("/p"), "201")
	for source, want := range map[string]string{
		"return {\naccess = function(r) r:respond(202 end }":     "p.lua:2",
		"\n\nlocal pattern = '\\d' " + pluginRespondingWith(202): "p.lua:3", // an invalid escape, which only LuaJIT refuses
		"\n\n\nwhile true do end " + pluginRespondingWith(202):   "p.lua:4",
	} {
		s.writePlugin("p", source)
		s.expectResponse(get("/p"), "201")
		expectOutputContains(s.t, s.Output("status"), want, "InvalidPlugin", "the last good version of the plugin is still served")
	}

	// The echo backend writes its name, "web", into the response body. This plugin changes that name, so the result is "edited".
	s.writePlugin("p", `return { body = function(r, config, piece) return (piece:gsub('"web"', '"edited"')) end }`)
	s.expectResponse(get("/p"), "edited")
	s.expectResponse(get("http://"+s.routeHost+"/"), "edited")
	// An error in the body phase comes after the headers were sent, so the proxy can only abort the connection.
	s.writePlugin("p", `return { body = function() error("late") end }`)
	s.expectResponse(get("/p"), "closed")

	product.Must(s.t, os.Remove(filepath.Join(s.dir, "p.lua")))
	s.edits.Add(1)
	s.expectResponse(get("/p"), "503")
	s.expectResponse(get("http://"+s.routeHost+"/"), "500") // an HTTPRoute fails closed with 500 instead of 503
}

func (s pluginSite) testApplyCommands() {
	file := s.Path("applied.lua")
	apply := func(source string) string {
		product.Replace(s.t, file, source)
		return s.Output("apply", "-f", file)
	}
	s.routeWithPlugin("applied", "name: applied")
	s.writePlugin("taken", pluginRespondingWith(201))
	s.awaitSync()
	expectOutputContains(s.t, apply(pluginRespondingWith(202)), "applied.lua: applied (version 1)")
	s.expectResponse(get("/applied"), "202")
	expectOutputContains(s.t, apply("\nreturn { access = "), "nothing is changed", "applied/applied.lua:2")
	expectOutputContains(s.t, apply("\n\nos.exit() "+pluginRespondingWith(203)), "nothing is changed", "applied/applied.lua:3")
	expectOutputContains(s.t, s.Output("apply", "taken", "-f", file), "taken.lua defines it")

	fromStdin := s.Command("apply", "-f", "-", "applied.lua")
	fromStdin.Stdin = strings.NewReader(pluginRespondingWith(203))
	product.Must(s.t, fromStdin.Run())
	s.expectResponse(get("/applied"), "203")
	expectOutputContains(s.t, s.Output("get", "applied.lua"), pluginRespondingWith(203))
	expectOutputContains(s.t, s.Output("delete", "-f", file), "deleted")
	s.expectResponse(get("/applied"), "503")
	expectOutputContains(s.t, s.Output("rollback", "applied.lua", "--to", "1"), "rolled back to 1")
	s.expectResponse(get("/applied"), "202")
}

func (s pluginSite) testCountersPerPolicy() {
	s.writePlugin("tenant", product.Read(s.t, "testdata/plugins/metered.lua"))
	s.applyPolicy("tenants", "plugins: [{name: tenant, config: {perMinute: 2}}]")
	s.applyIngress("metered", "/metered", "tenants")
	s.applyPolicy("other", "plugins: [{name: tenant, config: {perMinute: 1}}], except: [{path: /other/open}]")
	s.applyIngress("other", "/other", "other")
	s.routeWithPlugin("wrong", "name: tenant, config: {perMinut: 1}") // the misspelled setting makes this route fail closed
	for _, want := range []string{"web", "web", "429"} {              // the workers share the counter
		s.expectResponse(get("/metered", "X-Tenant: acme"), want)
	}
	s.expectResponse(get("/other", "X-Tenant: acme"), "web")
	s.expectResponse(get("/other/open"), "web")
	s.expectResponse(get("/wrong", "X-Tenant: acme"), "503")
	s.awaitProblem("wrong", "spec.plugins[0].config.perMinut")
	expectOutputContains(s.t, s.Output("explain", "http://"+s.host+"/metered"), "plugin tenant of policy "+s.namespace+"/tenants")
}

func (s pluginSite) testRequestHandling() {
	arrived, release := make(chan struct{}), make(chan struct{})
	slow := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { close(arrived); <-release }))
	s.t.Cleanup(slow.Close)
	waitingPlugin := func(version string) string {
		return `return { schema = { url = { type = "url" } },
			access = function(r, config) while r:arg("loop") do end if r:arg("wait") then assert(r:call(config.url, { timeout = 60 })) end end,
			header = function(r) r:set_response_header("X-Version", "` + version + `") end }`
	}
	s.writePlugin("waiting", waitingPlugin("1"))
	s.routeWithPlugin("waiting", "name: waiting, config: {url: '"+slow.URL+"'}")
	s.writePlugin("user", `return { access = function(r) r:set_header("Remote-User", "alice") r:set_header("X-Forwarded-User", "alice") end }`)
	s.routeWithPlugin("user", "name: user")
	s.writePlugin("banner", product.Read(s.t, "../../../examples/plugins/banner.lua"))
	s.routeWithPlugin("banner", "name: banner, config: {html: '!'}")
	s.awaitSync()

	echoed := s.expectResponse(get("/user", "Remote-User: root"), "web").Body
	if strings.Count(echoed, "alice") != 2 || strings.Contains(echoed, "root") {
		s.t.Errorf("the backend gets %s", echoed)
	}

	// One request waits inside version 1 of the plugin, until release is closed. Meanwhile, version 2 is installed.
	done := make(chan httpclient.Response, 1)
	go func() { done <- s.send(get("/waiting?wait=1")) }()
	select {
	case <-arrived:
	case got := <-done:
		s.t.Fatalf("the plugin has not called: %s", got)
	}
	s.writePlugin("waiting", waitingPlugin("2"))
	for range 4 {
		s.expectResponse(get("/waiting?loop=1"), "500")
	}
	newer := s.expectResponse(get("/waiting"), "web")
	close(release)
	older := <-done
	olderKeptItsVersion := older.String() == "web" && older.Header.Get("X-Version") == "1"
	if !olderKeptItsVersion || newer.Header.Get("X-Version") != "2" {
		s.t.Errorf("in flight: %s, %v; afterwards: %v", older, older.Header, newer.Header)
	}

	// The plugin inserts its banner before </body>, even though that tag is split between two chunks.
	page := strings.Repeat("x", 200_000)
	s.startBackend("pages", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		for _, piece := range []string{page + "</bo", "dy></html>"} {
			_, _ = io.WriteString(w, piece)
			_ = http.NewResponseController(w).Flush()
		}
	}))
	s.applyHTTPRoute("pages", "", strings.Replace(ruleWithPolicies("/page", "banner"), "name: web", "name: pages", 1))
	if got := s.expectResponse(get("http://"+s.routeHost+"/page"), "200").Body; got != page+"!</body></html>" {
		s.t.Errorf("the page has %d bytes, and ends in %q", len(got), got[max(0, len(got)-30):])
	}
}

func (s pluginSite) testOutgoingCalls() {
	authority := testcert.Issue(nil, "authority")
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTeapot) }))
	server.TLS = &tls.Config{Certificates: []tls.Certificate{*testcert.Issue(authority, "service", "service."+s.namespace+".svc")}}
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	server.StartTLS()
	s.t.Cleanup(server.Close)
	// Both Services lead to the server, but its certificate names only "service".
	for _, name := range []string{"service", "misnamed"} {
		s.apply("service-"+name, product.Service{Name: name}.At(server.Listener.Addr().String()))
	}
	s.applyConfigMap("ca", "ca.crt", string(testcert.CertificatePEM(authority)))
	// The server always returns 418 (I'm a teapot), so 418 means that the call has worked.
	s.writePlugin("ask",
		`return { schema = { url = { type = "url" } }, access = function(r, config) r:respond(assert(r:call(config.url)).status) end }`)
	s.routeWithPlugin("verified", "name: ask, ca: ca, config: {url: 'https://service.$NAMESPACE.svc:80'}")
	s.routeWithPlugin("untrusted", "name: ask, config: {url: 'https://service.$NAMESPACE.svc:80'}")
	s.routeWithPlugin("misnamed", "name: ask, ca: ca, config: {url: 'https://misnamed.$NAMESPACE.svc:80'}")
	s.routeWithPlugin("denied", "name: ask, config: {url: '"+strings.Replace(server.URL, "127.0.0.1", "0.0.0.0", 1)+"'}")
	s.awaitResponse(get("/verified"), "418")
	s.expectResponse(get("/untrusted"), "502")
	s.expectResponse(get("/misnamed"), "502")
	s.expectResponse(get("/denied"), "503") // 0.0.0.0 is a forbidden address
	s.awaitProblem("denied", "AddressRefused")
}

// testWithCompressionAndCache combines plugins with other features of a policy:
//   - A plugin that reads the response body hides Accept-Encoding from the backend, but the gateway still compresses the response.
//   - If a plugin reads a header or cookie to check a user, the cache keeps separate entries per user.
func (s pluginSite) testWithCompressionAndCache() {
	// The backend echoes the request's headers in its body. So this plugin fails if the backend has seen "Accept-Encoding: gzip".
	s.writePlugin("plain", `return { body = function(r, config, piece) assert(not piece:find("gzip")) end }`)
	s.applyPolicy("plain", "plugins: [{name: plain}], compress: true")
	s.applyIngress("plain", "/plain", "plain")
	badgeReaders := map[string]string{"one": `r:header("X-Badge")`, "all": `r:headers()["x-badge"]`, "cookie": `r:cookie("badge")`}
	for name, read := range badgeReaders {
		s.writePlugin(name, "return { access = function(r) if not "+read+" then r:respond(401) end end }")
		// Without ignoreCookies, a request with the cookie would bypass the cache.
		s.applyPolicy(name, "plugins: [{name: "+name+"}], cache: {ttl: 1h, ignoreCookies: [badge]}")
		s.applyIngress(name, "/"+name, name)
	}
	s.eventually(func() error {
		if got := s.send(get("/plain", "Accept-Encoding: gzip")); got.Err != nil || got.Header.Get("Content-Encoding") != "gzip" {
			return fmt.Errorf("it is not compressed: %s, %v", got, got.Header)
		}
		return nil
	})
	for name := range badgeReaders {
		for _, user := range []string{"alice", "robert"} {
			var got httpclient.Response
			s.eventually(func() error {
				got = s.send(get("/"+name, "X-Badge: "+user, "Cookie: badge="+user))
				if got.Header.Get("X-Cache-Status") != "HIT" {
					return fmt.Errorf("%s: %s gets no hit: %s, %v", name, user, got, got.Header)
				}
				return nil
			})
			if !strings.Contains(got.Body, user) {
				s.t.Errorf("%s: %s gets %s", name, user, got.Body)
			}
		}
		s.expectResponse(get("/"+name), "401")
	}
}

// testSetBody replaces request bodies that `headgate plugin test` cannot simulate: HTTP/2, chunked, and buffered on disk.
func (s pluginSite) testSetBody() {
	s.writePlugin("short", `return { access = function(r) r:set_body("new") end }`)
	s.routeWithPlugin("short", "name: short")
	s.startBackend("web", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // a read error shows up as a wrong body
		_, _ = fmt.Fprintf(w, "%d %s", r.ContentLength, body)
	}))
	for _, scheme := range []string{"http", "https"} {
		for _, size := range []int{0, 10, 200_000} {
			got := s.send(httpclient.Request{Method: http.MethodPost, URL: scheme + "://" + s.host + "/short", Body: strings.Repeat("x", size)})
			if got.Body != "3 new" { // the backend reports the Content-Length and the body that it has received
				s.t.Errorf("%s, %d bytes: %s %.40q", scheme, size, got, got.Body)
			}
		}
	}
	withoutLength := io.MultiReader(strings.NewReader("old")) // hides the length, so the client sends the body in chunks
	if got := s.send(httpclient.Request{Method: http.MethodPost, URL: "/short", BodyReader: withoutLength}).Body; got != "3 new" {
		s.t.Errorf("in chunks: %q", got)
	}
}
