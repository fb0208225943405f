// Package api tests the API and its commands against the real daemon and nginx. Every answer that a test gets is also checked
// against the OpenAPI document.
package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"headgate/api/admin"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

func TestMain(m *testing.M) { os.Exit(product.Isolate(m.Run, product.Headgate, "testcluster")) }

// host is a daemon with its proxy, and a token of the role admin.
type host struct {
	*product.Gateway
	dashboard, token string
	document         *document
	started          int // where the log of the newest daemon begins
}

// newHost writes a configuration; nothing runs yet.
func newHost(t *testing.T, keys string) *host {
	t.Helper()
	h := &host{Gateway: product.NewGateway(t, ""), dashboard: product.FreeAddress(t), document: newDocument(t)}
	h.Env = append(h.Env, "SUDO_USER=alice")
	h.configure(keys)
	return h
}

// configure appends keys to the section dashboard: those that are indented belong to it. There is no source unless keys name one.
func (h *host) configure(keys string) {
	if !strings.Contains(keys, "manifests:") {
		keys += "\nmanifests: []"
	}
	h.Configure(fmt.Sprintf("dashboard:\n  listen: %q\n%s", h.dashboard, keys))
}

func (h *host) start(t *testing.T) *host {
	t.Helper()
	return h.startUntil(t, func(s admin.Status) bool { return s.Ready })
}

func (h *host) startUntil(t *testing.T, ready func(admin.Status) bool) *host {
	t.Helper()
	h.started = len(h.Log.String())
	h.Start()
	h.Await(t, "the daemon is ready", ready)
	if h.token == "" {
		h.token = h.run(t, 0, "token", "create", "ci", "--role", "admin")
	}
	return h
}

// run gives the output of a command, or its error message if it is to fail.
func (h *host) run(t *testing.T, code int, args ...string) string {
	t.Helper()
	var out, errOut bytes.Buffer
	cmd := h.Command(args...)
	cmd.Stdout, cmd.Stderr = &out, &errOut
	if err := cmd.Run(); cmd.ProcessState.ExitCode() != code {
		t.Fatalf("headgate %v: %v, want exit code %d\n%s%s", args, err, code, &out, &errOut)
	}
	if code != 0 {
		return errOut.String()
	}
	return strings.TrimSpace(out.String())
}

// open starts a request whose response is a stream. header are lines "Name: value".
func open(t *testing.T, method, url, body string, header ...string) *http.Response {
	t.Helper()
	return httpclient.Client{Gzip: true}.Open(t, httpclient.Request{Method: method, URL: url, Body: body, Header: header})
}

func send(t *testing.T, status int, method, url, body string, header ...string) httpclient.Response {
	t.Helper()
	got := httpclient.Client{Gzip: true}.Do(t.Context(), httpclient.Request{Method: method, URL: url, Body: body, Header: header}).Must(t)
	if status != anyStatus && got.Status != status {
		t.Fatalf("%s %s %q: status %d, want %d: %s", method, url, header, got.Status, status, got.Body)
	}
	return got
}

const (
	anyStatus = 0
	noToken   = "Authorization: "
)

func bearer(token string) string { return "Authorization: Bearer " + token }

// call sends a request such as "GET /status" with the host's token, unless header has another.
func (h *host) call(t *testing.T, status int, route, body string, header ...string) httpclient.Response {
	t.Helper()
	method, path, _ := strings.Cut(route, " ")
	if !slices.ContainsFunc(header, func(line string) bool { return strings.HasPrefix(line, "Authorization:") }) {
		header = append([]string{bearer(h.token)}, header...)
	}
	a := send(t, status, method, "http://"+h.dashboard+"/api/v1"+path, body, header...)
	h.document.check(t, a)
	return a
}

// serves asks the proxy once: a change is served when its answer has come.
func (h *host) serves(t *testing.T, name string, status int) {
	t.Helper()
	send(t, status, "GET", "http://"+h.HTTP+"/", "", "Host: "+name)
}

func (h *host) logs(t *testing.T, pattern string) {
	t.Helper()
	product.Until(t, "the log has "+pattern, func() bool { return regexp.MustCompile(pattern).MatchString(h.Log.String()[h.started:]) })
}

// backend gives a Service of that name, with a server behind it.
func backend(t *testing.T, name string) string {
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(server.Close)
	return product.Service{Name: name}.At(server.Listener.Addr().String())
}

// ingress routes a host to a Service. metadata begins with the name.
func ingress(metadata, host, service string) string {
	return fmt.Sprintf(`---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %s},
 spec: {rules: [{host: %s, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: %s, port: {number: 80}}}}]}}]}}
`, metadata, host, service)
}

const standalone = "standalone: true\n"

func write(t *testing.T, path, text string) string {
	t.Helper()
	product.Must(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func decode[T any](t *testing.T, text string) (v T) {
	t.Helper()
	product.Must(t, json.Unmarshal([]byte(text), &v))
	return v
}

func has(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("no %q in:\n%s", part, text)
		}
	}
}

func lacks(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if strings.Contains(text, part) {
			t.Errorf("%q is in:\n%s", part, text)
		}
	}
}
