// Package api tests the API and its commands against the real daemon and nginx. Every answer that a test gets is also checked
// against the OpenAPI document.
package api

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"headgate/sync/api/admin"
	"headgate/sync/host/socket"
	"headgate/test/product"
)

var binary string

func TestMain(m *testing.M) { product.Main(m, &binary) }

const patience = 2 * time.Minute

// host is a daemon with its proxy, and a token of the role admin.
type host struct {
	dir, http, https, dashboard string
	token                       string
	log                         *product.Log
	stop                        func()
	document                    *document
}

// newHost writes a configuration; nothing runs yet.
func newHost(t *testing.T, keys string) *host {
	t.Helper()
	product.LookAt(t)
	h := &host{dir: product.PublicDir(t), document: newDocument(t)}
	h.http, h.https, h.dashboard = product.FreeAddress(t), product.FreeAddress(t), product.FreeAddress(t)
	h.configure(t, keys)
	return h
}

// configure appends keys to the section dashboard: those that are indented belong to it.
func (h *host) configure(t *testing.T, keys string) {
	t.Helper()
	write(t, filepath.Join(h.dir, "headgate.yaml"), fmt.Sprintf(`
listeners: {http: [%q], https: [%q]}
proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 1}
metrics: {listen: "127.0.0.1:0"}
stateDir: %s/state
runtimeDir: %[3]s/run
dashboard:
  listen: %q
%s`, h.http, h.https, h.dir, h.dashboard, keys))
}

func (h *host) command(args ...string) *exec.Cmd {
	cmd := exec.Command(binary, append(args, "--config", filepath.Join(h.dir, "headgate.yaml"))...)
	cmd.Env = append(product.Environment(), "SUDO_USER=alice")
	return cmd
}

func (h *host) start(t *testing.T) *host {
	t.Helper()
	return h.startUntil(t, func(s admin.Status) bool { return s.Ready })
}

func (h *host) startUntil(t *testing.T, ready func(admin.Status) bool) *host {
	t.Helper()
	cmd, log := h.command("run"), &product.Log{}
	cmd.Stdout, cmd.Stderr, h.log = log, log, log
	must(t, cmd.Start())
	h.stop = sync.OnceFunc(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		if err := cmd.Wait(); err != nil || t.Failed() || strings.Contains(log.String(), "panic") {
			t.Errorf("the daemon ended with %v:\n%s", err, log)
		}
	})
	t.Cleanup(h.stop)
	eventually(t, "the daemon is ready", func() bool {
		s, err := admin.Ask(t.Context(), filepath.Join(h.dir, "run"))
		return err == nil && ready(s)
	})
	if h.token == "" {
		h.token = h.run(t, 0, "token", "create", "ci", "--role", "admin")
	}
	return h
}

// run gives the output of a command, or its error message if it is to fail.
func (h *host) run(t *testing.T, code int, args ...string) string {
	t.Helper()
	var out, errOut bytes.Buffer
	cmd := h.command(args...)
	cmd.Stdout, cmd.Stderr = &out, &errOut
	if err := cmd.Run(); cmd.ProcessState.ExitCode() != code {
		t.Fatalf("headgate %v: %v, want exit code %d\n%s%s", args, err, code, &out, &errOut)
	}
	if code != 0 {
		return errOut.String()
	}
	return strings.TrimSpace(out.String())
}

type answer struct {
	*http.Response
	body string
}

// open sends a request. header are lines "Name: value".
func open(t *testing.T, method, url, body string, header ...string) *http.Response {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	must(t, err)
	for _, line := range header {
		name, value, _ := strings.Cut(line, ": ")
		r.Header.Set(name, value)
	}
	r.Host = r.Header.Get("Host")
	client := http.Client{Timeout: patience, CheckRedirect: socket.NoRedirect, Transport: &http.Transport{
		DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, // the default certificate
	}}
	res, err := client.Do(r)
	must(t, err)
	t.Cleanup(func() { _ = res.Body.Close() })
	return res
}

func send(t *testing.T, status int, method, url, body string, header ...string) answer {
	t.Helper()
	res := open(t, method, url, body, header...)
	text, err := io.ReadAll(res.Body)
	must(t, err)
	if status != anyStatus && res.StatusCode != status {
		t.Fatalf("%s %s %q: status %d, want %d: %s", method, url, header, res.StatusCode, status, text)
	}
	return answer{res, string(text)}
}

const (
	anyStatus = 0
	noToken   = "Authorization: "
)

func bearer(token string) string { return "Authorization: Bearer " + token }

// call sends a request such as "GET /status" with the host's token, unless header has another.
func (h *host) call(t *testing.T, status int, route, body string, header ...string) answer {
	t.Helper()
	method, path, _ := strings.Cut(route, " ")
	a := send(t, status, method, "http://"+h.dashboard+"/api/v1"+path, body, append([]string{bearer(h.token)}, header...)...)
	h.document.check(t, a)
	return a
}

// serves asks the proxy once: a change is served when its answer has come.
func (h *host) serves(t *testing.T, name string, status int) {
	t.Helper()
	send(t, status, "GET", "http://"+h.http+"/", "", "Host: "+name)
}

func (h *host) logs(t *testing.T, pattern string) {
	t.Helper()
	eventually(t, "the log has "+pattern, func() bool { return regexp.MustCompile(pattern).MatchString(h.log.String()) })
}

// backend gives a Service of that name, with a server behind it.
func backend(t *testing.T, name string) string {
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(server.Close)
	return fmt.Sprintf(`---
{apiVersion: v1, kind: Service, metadata: {name: %s}, spec: {ports: [{port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: %[1]s, labels: {kubernetes.io/service-name: %[1]s}},
 addressType: IPv4, ports: [{port: %d}], endpoints: [{addresses: [127.0.0.1]}]}
`, name, server.Listener.Addr().(*net.TCPAddr).Port)
}

// ingress routes a host to a Service. metadata begins with the name.
func ingress(metadata, host, service string) string {
	return fmt.Sprintf(`---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %s},
 spec: {rules: [{host: %s, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: %s, port: {number: 80}}}}]}}]}}
`, metadata, host, service)
}

const standalone = "standalone: true\nupstreams: {allowLoopback: true}\n"

func eventually(t *testing.T, what string, so func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !so(); {
		if time.Now().After(deadline) {
			t.Fatalf("not within %s: %s", patience, what)
		}
		time.Sleep(20 * time.Millisecond) // another process gives no signal
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, path, text string) string {
	t.Helper()
	must(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func decode[T any](t *testing.T, text string) (v T) {
	t.Helper()
	must(t, json.Unmarshal([]byte(text), &v))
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
