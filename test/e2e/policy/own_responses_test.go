package policy_test

import (
	"os"
	"path/filepath"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// A header filter that replaces a response of Lua crashes the worker or aborts the coroutine. Either leaves a line in the error log.
func TestNoHeaderFilterReplacesAResponseOfTheGateway(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(product.PublicDir(t), "plugins")
	product.Must(t, os.Mkdir(dir, 0o755))
	d := newDaemon(t, "pluginDir: "+dir)
	s := pluginSite{d.addSite(t), dir}
	const failingHook = `header = function(r) r:set_response_header("X-Left", r.ctx.missing + 1) end`
	s.writePlugin("responds", `return { access = function(r) r:respond(400, "secret", {["X-Secret"] = "1"}) end, `+failingHook+" }")
	s.writePlugin("refuses", "return { access = function(r) r:respond(403) end, "+failingHook+" }")
	s.writePlugin("softens", `return { access = function(r) r:respond(400, "ok") end, header = function(r) r:set_status(200) end }`)
	s.writePlugin("passes", "return { "+failingHook+" }")
	for _, name := range []string{"responds", "refuses", "passes"} {
		s.applyPolicy(name, "plugins: [{name: "+name+"}]")
		s.applyIngress(name, "/"+name, name, "proxy-body-size", "50m") // A large body gives the location a page for 500.
	}
	s.applyPolicy("softens", "plugins: [{name: softens}]")
	s.applyIngress("softens", "/softens", "softens", "custom-http-errors", "412")
	s.applyIngress("snippet", "/snippet", "", "configuration-snippet", `return 200 "ok";`, "custom-http-errors", "412")
	d.Start()
	s.awaitResponse(get("/snippet"), "200")

	for _, precondition := range []string{`If-Match: "v1"`, "If-Unmodified-Since: Thu, 01 Jan 2015 00:00:00 GMT"} {
		s.expectResponse(get("/snippet", precondition), "200")
		s.expectResponse(get("/softens", precondition), "200")
		s.expectResponse(get("/healthz", precondition, "Host: unknown.test"), "200")
	}
	for _, path := range []string{"/responds", "/refuses", "/passes"} {
		s.expectResponse(httpclient.Request{Method: "HEAD", URL: path}, "500")
		if got := s.expectResponse(get(path), "500"); got.Body == "secret" || got.Header.Get("X-Secret") != "" {
			t.Errorf("%s: the response of the failed plugin is sent: %q with %v", path, got.Body, got.Header)
		}
	}
	if lines := product.SeriousErrors(d.Dir); lines != "" {
		t.Error(lines)
	}
}
