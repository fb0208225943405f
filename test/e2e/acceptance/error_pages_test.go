package acceptance

import (
	"io"
	"net/http"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
)

// byPath responds with the status in the path, such as /404. It closes the connection for /broken, and never responds to /silent.
func byPath(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/silent" {
		<-r.Context().Done()
	}
	status, err := strconv.Atoi(r.URL.Path[1:])
	if err != nil {
		hangUp(w, r)
	}
	w.WriteHeader(status)
	_, _ = io.WriteString(w, "from the app")
}

// For the statuses in custom-http-errors, the response comes from the Service in default-backend, or else from the global errorBackend.
// That Service gets the original status in X-Code. Here it is an echo backend, so "200 pages" means that the Service "pages" responded.
func TestErrorPages(t *testing.T) {
	t.Parallel()
	g := start(t, "errorBackend: default/global\n")
	const statuses, standby, allow = "custom-http-errors", "default-backend", "allowlist-source-range"
	site := func(name, service string, pairs ...string) string {
		return ingress(name, name+".test", "/", "Prefix", service, annotations(pairs...))
	}
	// Limit both Services to five concurrent requests. If error pages leaked a slot, the loop below would get a 503.
	limited := func(service string) string {
		return strings.Replace(service, "metadata: {", `metadata: {annotations: {headgate.io/max-requests: "5", headgate.io/eject: "off"}, `, 1)
	}
	objects := join(limited(g.serving("app", http.Serve, byPath)), limited(g.service("pages")), g.service("echo"),
		"apiVersion: v1\nkind: Service\nmetadata: {name: empty}\nspec: {ports: [{name: web, port: 80}]}",
		site("shop", "app", statuses, "404, 500,413", standby, "pages", "enable-cors", "true", "proxy-body-size", "1k"),
		site("own", "app", statuses, "404,502", standby, "pages", "disable-proxy-intercept-errors", "true"),
		site("slow", "app", statuses, "504", standby, "pages", "proxy-read-timeout", "1"),
		site("global", "app", statuses, "404"),
		site("closed", "app", statuses, "403", standby, "pages", allow, "192.0.2.0/24"),
		site("self", "echo", statuses, "403", standby, "echo", allow, "192.0.2.0/24"),
		site("empty", "empty", standby, "pages"), site("missing", "missing", standby, "pages"),
		site("nobody", "empty", statuses, "503"), site("neither", "empty", standby, "missing"),
	)
	g.apply(join(objects, g.service("global")))
	for range 12 {
		a := g.wants("http://shop.test/404?a=b", "200 pages", "Accept: text/html", "X-Code: 1", "X-Request-ID: seven", "Remote-User: root")
		g.carries(a.Echo.Header, "X-Code", "404", "X-Format", "text/html", "X-Original-URI", "/404?a=b", "X-Namespace", "default",
			"X-Ingress-Name", "shop", "X-Service-Name", "app", "X-Service-Port", "80", "X-Request-ID", "seven", "Remote-User", "")
		g.carries(a.Header, "Access-Control-Allow-Origin", "*")
		if a.Echo.URI != "/?a=b" || a.Echo.Host != "shop.test" {
			t.Fatalf("the page was asked for as %+v", a.Echo)
		}
	}
	for size, code := range map[int]string{100: "500", 5000: "413"} {
		g.carries(g.ask(httpclient.Request{URL: "http://shop.test/500", Method: "POST", Body: strings.Repeat("x", size)}).Echo.Header,
			"X-Code", code)
	}
	// Each value is {expected response, expected X-Code}.
	for url, want := range map[string][2]string{
		"own.test/broken": {"200 pages", "502"}, "slow.test/silent": {"200 pages", "504"}, "shop.test/broken": {"502"},
		"global.test/404": {"200 global", "404"}, "nobody.test/": {"200 global", "503"},
		"closed.test/200": {"200 pages", "403"}, "self.test/": {"403"}, "neither.test/": {"503"},
	} {
		g.carries(g.wants("http://"+url, want[0]).Echo.Header, "X-Code", want[1])
	}
	// These statuses are not intercepted, so the client gets the application's own response.
	for _, url := range []string{"shop.test/200", "shop.test/502", "shop.test/403", "own.test/404"} {
		if a := g.wants("http://"+url, url[len(url)-3:]); a.Body != "from the app" {
			t.Errorf("%s: body %q", url, a.Body)
		}
	}
	for _, name := range []string{"empty", "missing"} {
		a := g.wants("http://"+name+".test/alma/armud", "200 pages")
		g.carries(a.Echo.Header, "X-Code", "503", "X-Service-Name", name)
		if a.Echo.URI != "/alma/armud" {
			t.Errorf("%s: the default backend gets %s", name, a.Echo.URI)
		}
	}
	// Give the Service "empty" an endpoint, and remove the global error Service.
	g.apply(join(objects, slice("empty-1", "empty", endpoint("echo", ""))))
	g.carries(g.wants("http://empty.test/", "200 echo").Echo.Header, "X-Code", "")
	if a := g.wants("http://global.test/404", "404"); a.Body == "from the app" {
		t.Error("without a Service for pages, the error of the peer gets through")
	}
}

// Error pages must work whether the request body is unread, partly read or fully read.
func TestErrorPagesAfterBodies(t *testing.T) {
	t.Parallel()
	g := start(t, "")
	objects := join(g.service("pages"), g.serving("app", http.Serve, byPath))
	for _, mode := range []string{"on", "off"} {
		objects = join(objects, ingress("buffer-"+mode, mode+".test", "/", "Prefix", "app",
			annotations("custom-http-errors", "413,500", "default-backend", "pages", "proxy-request-buffering", mode)))
	}
	g.apply(objects)
	for _, version := range []string{"--http1.1", "--http2"} {
		for _, c := range []struct {
			host, header, code string
			size               int
		}{
			{"on", "Expect: 100-continue", "413", 1<<20 + 1}, {"on", "Transfer-Encoding: chunked", "413", 1<<20 + 1},
			{"on", "Transfer-Encoding: chunked", "500", 20_000}, {"off", "Transfer-Encoding: chunked", "500", 20_000}, {"off", "Expect:", "500", 20_000},
		} {
			curl := exec.CommandContext(t.Context(), "curl", "-sSk", "--noproxy", "*", "--max-time", "60", version, "--data-binary", "@-",
				"-H", c.header, "-H", "Host: "+c.host+".test", "https://"+g.HTTPS+"/500")
			curl.Stdin = strings.NewReader(strings.Repeat("x", c.size))
			if out, err := curl.CombinedOutput(); !strings.Contains(string(out), `"X-Code":["`+c.code+`"]`) {
				t.Errorf("%s %+v: %v\n%s", version, c, err, out)
			}
		}
	}
	if log := g.Log.String(); strings.Contains(log, "[alert]") || strings.Contains(log, "runtime error") {
		t.Error(log)
	}
}
