package nginx_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/internal/sorted"
	"headgate/test/kit/product"
)

// startProxyWithAccessLog starts nginx with an access log. The routes /quiet and /quiet-redirect of a.test have logging turned off.
// All routes lead to the upstream "d/a/80", whose only endpoint is the returned backend.
func startProxyWithAccessLog(t *testing.T, format nginxconf.AccessLogFormat) (*testProxy, *testBackend) {
	t.Helper()
	pod := startBackend(t, "a")
	p := startProxy(t, defaultSettings())
	p.layout.AccessLog, p.layout.AccessLogFormat = p.dir+"/access.log", format
	quiet := newRoute(model.PathPrefix, "/quiet", "d/a/80")
	quiet.NoAccessLog = true
	redirected := newRoute(model.PathPrefix, "/quiet-redirect", "d/a/80", model.RedirectHTTPS{Status: 308})
	redirected.NoAccessLog = true
	p.model.Upstreams = sorted.Of(newUpstream("d/a/80", pod))
	p.model.Hosts = []*model.Host{newHost("a.test", quiet, redirected, newRoute(model.PathPrefix, "/", "d/a/80"))}
	p.reloadAndPush()
	return p, pod
}

func (p *testProxy) awaitLogLines(n int) []string {
	p.t.Helper()
	var lines []string
	p.eventually(fmt.Sprintf("%d requests are logged", n), func() error {
		b, err := os.ReadFile(p.layout.AccessLog)
		if err != nil {
			return err
		}
		lines = strings.Split(strings.TrimSuffix(string(b), "\n"), "\n")
		if len(lines) != n || len(b) == 0 {
			return fmt.Errorf("%d bytes, %q", len(b), lines)
		}
		return nil
	})
	return lines
}

// requestWithSecrets returns a request with the word s3cret in its query, Referer, Authorization and Cookie.
func requestWithSecrets(path string) testRequest {
	return testRequest{host: "a.test", path: path + "?token=s3cret", header: map[string]string{
		"Referer": "https://x.test/page?code=s3cret", "Authorization": "Bearer s3cret", "Cookie": "id=s3cret", "X-Request-ID": "id7",
		"User-Agent": "agent \"\\\u00e9",
	}}
}

// Every log line must be valid JSON, even for malformed requests. Numeric fields must be JSON numbers, and no secret may appear.
func TestJSONAccessLog(t *testing.T) {
	t.Parallel()
	p, pod := startProxyWithAccessLog(t, nginxconf.AccessLogJSON)
	p.send(requestWithSecrets("/login"))
	// This request has quotes, a backslash, control characters and invalid UTF-8.
	p.sendRaw("GET /\"\\\x01é?s3cret HTTP/1.1\r\nHost: a.test\r\nUser-Agent: \xff\x00\x1f\"\r\nConnection: close\r\n\r\n")
	p.sendRaw("GET /old?s3cret\r\n") // HTTP/0.9
	p.send(testRequest{host: "nobody.test", path: "/", tls: true, http2: true})
	for _, line := range p.awaitLogLines(4) {
		var object map[string]any
		if err := json.Unmarshal([]byte(line), &object); err != nil {
			t.Errorf("%v: %q", err, line)
			continue
		}
		for _, number := range []string{"status", "requestBytes", "sentBytes", "bodyBytes", "seconds"} {
			if _, ok := object[number].(float64); !ok {
				t.Errorf("%s is %v: %s", number, object[number], line)
			}
		}
		if strings.Contains(line, "s3cret") {
			t.Errorf("a secret is logged: %s", line)
		}
		if object["requestID"] != "id7" {
			continue
		}
		for name, want := range map[string]any{
			"method": "GET", "host": "a.test", "path": "/login", "status": 200.0, "protocol": "HTTP/1.1", "scheme": "http", "tls": "",
			"referer": "https://x.test/page", "upstream": "d/a/80", "upstreamAddress": pod.address.String(), "upstreamStatus": "200",
			"remoteAddress": "127.0.0.1", "userAgent": "agent \"\\\u00e9",
		} {
			if object[name] != want {
				t.Errorf("%s is %q, want %q", name, object[name], want)
			}
		}
	}
}

// NoAccessLog suppresses all log lines of its route, including redirects, and does not affect other routes.
func TestNoAccessLog(t *testing.T) {
	t.Parallel()
	for _, format := range []nginxconf.AccessLogFormat{nginxconf.AccessLogCombined, nginxconf.AccessLogJSON} {
		p, _ := startProxyWithAccessLog(t, format)
		for range 3 {
			p.get("a.test", "/quiet")
			p.get("a.test", "/quiet-redirect")
		}
		p.get("a.test", "/loud")
		p.get("nobody.test", "/")
		for _, line := range p.awaitLogLines(2) {
			if strings.Contains(line, "quiet") {
				t.Errorf("%q: %s", format, line)
			}
		}
	}
}

// After log rotation and SIGUSR1, nginx writes to the new file.
func TestAccessLogIsReopenedAfterRotation(t *testing.T) {
	t.Parallel()
	p, _ := startProxyWithAccessLog(t, nginxconf.AccessLogCombined)
	p.get("a.test", "/before")
	p.awaitLogLines(1)
	product.Must(t, os.Rename(p.layout.AccessLog, p.layout.AccessLog+".1"))
	product.Must(t, p.cmd.Process.Signal(syscall.SIGUSR1))
	p.eventually("the new file is used", func() error {
		p.get("a.test", "/after")
		b, err := os.ReadFile(p.layout.AccessLog)
		if err == nil && !bytes.Contains(b, []byte("/after")) {
			err = fmt.Errorf("%q", b)
		}
		return err
	})
}

// This test adds a second log in nginx's built-in "combined" format, and checks that each of headgate's lines starts with the same
// text. The intended differences are that headgate omits query strings, unverified users, and request lines that are not HTTP.
func TestCombinedAccessLog(t *testing.T) {
	t.Parallel()
	p, _ := startProxyWithAccessLog(t, nginxconf.AccessLogCombined)
	builtinLog := p.dir + "/own.log"
	conf, err := os.ReadFile(p.dir + "/nginx.conf")
	product.Must(t, err)
	confWithBothLogs := bytes.Replace(conf, []byte("    access_log \""),
		[]byte("    access_log "+builtinLog+" combined;\n    access_log \""), 1)
	product.Must(t, os.WriteFile(p.dir+"/nginx.conf", confWithBothLogs, 0o600))
	p.kill()
	p.startNginx()
	p.push()
	versionAndHeaders := " HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n"
	for _, request := range []string{
		"GET /plain" + versionAndHeaders,
		"GET /all" + versionAndHeaders + "Referer: http://x.test/y\r\nUser-Agent: a \"b\r\nAuthorization: Basic YTpi\r\n",
		"GET /empty" + versionAndHeaders + "Referer:\r\n",
		"GET /q?token=s3cret" + versionAndHeaders + "Referer: http://x.test/y?token=s3cret\r\n",
		"GET / HTTP/1.0\r\n",
		"GET /odd\"\\%20" + versionAndHeaders,
		"GET /?token=s3cret?token=s3cret" + versionAndHeaders,
		"GET /" + strings.Repeat("long/", 1500) + "?token=s3cret" + versionAndHeaders,
	} {
		p.sendRaw(request + "\r\n")
	}
	// Add two HTTP/0.9 requests, and a line that is not HTTP. With the eight requests above, that makes 11 log lines.
	p.sendRaw("GET /old\r\n")
	p.sendRaw("GET /older?token=s3cret\r\n")
	p.sendRaw("password=s3cret\r\n\r\n")
	lines := p.awaitLogLines(11)
	b, err := os.ReadFile(builtinLog)
	product.Must(t, err)
	// Apply the intended differences to each built-in line before comparing it.
	for builtinLine := range strings.SplitSeq(strings.TrimSpace(string(b)), "\n") {
		builtinLine = strings.ReplaceAll(builtinLine, "?token=s3cret", "")
		builtinLine = strings.Replace(builtinLine, " - a [", " - - [", 1)
		builtinLine = strings.ReplaceAll(builtinLine, `"password=s3cret"`, `"-"`)
		builtinLine = strings.ReplaceAll(builtinLine, `"" "-"`, `"-" "-"`) // headgate logs an empty Referer like a missing one
		if !slices.ContainsFunc(lines, func(line string) bool { return strings.HasPrefix(line, builtinLine+" ") }) {
			t.Errorf("the built-in format gives %s, but none of these lines starts with that:\n%s", builtinLine, strings.Join(lines, "\n"))
		}
	}
}
