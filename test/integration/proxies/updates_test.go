package proxies_test

import (
	"bufio"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"headgate/api/admin"
	"headgate/internal/health"
	"headgate/sync/nginx/nginxproc"
	"headgate/test/kit/backend"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// updatableGateway runs with private copies of the nginx binary, a shared library and a Lua library. Tests replace these files to
// simulate a package update, after which headgate should test the new files and switch to a new nginx master process.
type updatableGateway struct {
	edge
	originals map[string]string // the original content of each copy, by file name
}

// luaLibrary is a library that nginx loads at its start. Tests put Lua code at its top to simulate a faulty update.
const luaLibrary = "resty/lrucache.lua"

const exitSuccess, exitFailure = 0, 1

const autoUpgradeOn, autoUpgradeOff = true, false

func startUpdatableGateway(t *testing.T, autoUpgrade bool) updatableGateway {
	t.Helper()
	found, err := nginxproc.Detect(t.Context(), nginxproc.Search{Binary: product.Proxy()})
	product.Must(t, err)
	const workers = 2
	u := updatableGateway{edge: newEdge(t, workers), originals: map[string]string{
		"nginx":    product.Read(t, found.Binary),
		"cjson.so": product.Read(t, strings.Replace(found.LuaCPath, "?", "cjson", 1)),
	}}
	for pattern := range strings.SplitSeq(found.LuaPath, ";") {
		if text, err := os.ReadFile(strings.Replace(pattern, "?", "resty/lrucache", 1)); err == nil {
			u.originals[luaLibrary] = string(text)
		}
	}
	for name := range u.originals {
		u.install(t, name, "")
	}
	u.Env = append(u.Env, "HEADGATE_PROXY_BINARY="+u.Path("nginx"))
	u.Configure(fmt.Sprintf(`proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 2, workerConnections: 256, autoUpgrade: %t,
  modules: [%s], luaPath: %q, luaCPath: %q}`,
		autoUpgrade, strings.Join(found.Modules, ", "), u.Path("?.lua")+";"+found.LuaPath, u.Path("?.so")))
	u.serve(t, product.Service{Name: "web"}.At(backend.Start(t, "web").Address),
		`{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web},
 spec: {ingressClassName: headgate, defaultBackend: {service: {name: web, port: {number: 80}}}}}`)
	return u
}

// install replaces a file by renaming a new one over it, like a package manager. The new content is prefix followed by the original.
func (u updatableGateway) install(t *testing.T, name, prefix string) {
	t.Helper()
	path := u.Path(name)
	product.Must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	product.Must(t, os.WriteFile(path+".new", []byte(prefix+u.originals[name]), 0o755))
	product.Must(t, os.Rename(path+".new", path))
}

// luaWithoutFeature returns Lua code that makes a worker report a feature as unavailable. That happens in practice if headgate does not
// recognize the C structures of a new nginx. The code wraps layout.check, which returns the unavailable features with their reasons.
func luaWithoutFeature(feature string) string {
	return fmt.Sprintf(`package.preload["headgate.ffi.layout"] = function(name)
    local layout = dofile(package.searchpath(name, package.path))
    local check = layout.check
    function layout.check(...) check(...) return { %s = "it is off" } end
    return layout
end
`, feature)
}

// brokenTLS is Lua code with which a worker starts, but fails in every TLS handshake. It replaces each function of ngx.ssl with error.
const brokenTLS = `package.preload["ngx.ssl"] = function()
    return setmetatable({}, { __index = function() return error end })
end
`

const brokenBalancer = `package.preload["ngx.balancer"] = function(name)
    local balancer = dofile(package.searchpath(name, package.path))
    function balancer.set_current_peer() return nil, "regression" end
    return balancer
end
`

// strictOpenSSL refuses RSA keys of fewer than 3072 bits.
const strictOpenSSL = `openssl_conf = modules
[modules]
ssl_conf = tls
[tls]
system_default = policy
[policy]
CipherString = DEFAULT@SECLEVEL=3
`

func (u updatableGateway) awaitCondition(t *testing.T, code health.Code, metricReason, text string) {
	t.Helper()
	u.Await(t, string(code)+" with "+text, func(s admin.Status) bool {
		return s.AllConditions().Has(code) && strings.Contains(strings.Join(s.AllConditions().Messages(), "\n"), text)
	})
	if sample := `headgate_nginx_update_pending{reason="` + metricReason + `"} 1`; !strings.Contains(u.Scrape(t.Context()).Body, sample) {
		t.Errorf("the metrics lack %s", sample)
	}
}

// awaitNewMaster sends requests until a new nginx master has taken over and no update is pending or failed. It returns the new
// master's PID.
func (u updatableGateway) awaitNewMaster(t *testing.T, oldMaster int) int {
	t.Helper()
	status := u.Await(t, "another master", func(s admin.Status) bool {
		product.Must(t, u.client.Get(t.Context(), "http://web.test/").Expect(http.StatusOK))
		all := s.AllConditions()
		hasNewMaster := s.Proxy.Reachable && s.Proxy.MasterPID != oldMaster
		return hasNewMaster && !all.Has(health.ProxyUpdatePending) && !all.Has(health.ProxyUpdateFailed)
	})
	return status.Proxy.MasterPID
}

func (u updatableGateway) expectCommand(t *testing.T, command string, exitCode int, text string) {
	t.Helper()
	cmd := u.Command(strings.Fields(command)...)
	output, _ := cmd.CombinedOutput() // the exit code is checked below
	if cmd.ProcessState.ExitCode() != exitCode || !strings.Contains(string(output), text) {
		t.Errorf("headgate %s: want exit code %d and %q, got %s:\n%s", command, exitCode, text, cmd.ProcessState, output)
	}
}

func TestUpdatesTakeEffectBesideAnOpenWebSocket(t *testing.T) {
	t.Parallel()
	u := startUpdatableGateway(t, autoUpgradeOn)
	conn := u.sendRaw(t, "GET / HTTP/1.1\r\nHost: web.test\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n")
	reader := bufio.NewReader(conn)
	if response, err := http.ReadResponse(reader, nil); err != nil || response.StatusCode != http.StatusSwitchingProtocols {
		t.Fatalf("got no WebSocket: %v, %v", response, err)
	}
	master := u.Status(t).Proxy.MasterPID
	for _, name := range []string{"nginx", "cjson.so"} {
		if strings.HasPrefix(u.originals[name], "#!") {
			name = "cjson.so" // this "nginx" is only a wrapper script, so replacing it would trigger no upgrade
		}
		u.install(t, name, "") // a new file counts as an update even if its content is the same
		master = u.awaitNewMaster(t, master)
	}
	product.Must(t, conn.SetDeadline(time.Now().Add(product.WaitTimeout)))
	_, err := fmt.Fprintln(conn, "still open")
	product.Must(t, err)
	if line, err := reader.ReadString('\n'); !strings.Contains(line, "still open") {
		t.Errorf("the WebSocket has returned %q, %v", line, err)
	}
}

func TestABrokenUpdateIsRefusedUntilItIsRepaired(t *testing.T) {
	t.Parallel()
	u := startUpdatableGateway(t, autoUpgradeOn)
	master := u.Status(t).Proxy.MasterPID
	u.install(t, luaLibrary, `error("needs another module")`)
	u.awaitCondition(t, health.ProxyUpdateFailed, "failed", "needs another module")
	// `status` must warn about the next reboot. `check` starts a trial worker with the new files, and must report its failure.
	u.expectCommand(t, "status", exitSuccess, "reboot")
	u.expectCommand(t, "check", exitFailure, "a trial worker")

	u.SkipErrorLogCheck = true // the forced start leaves an alert
	u.expectCommand(t, "proxy upgrade --force", exitFailure, "The old nginx keeps serving")
	if now := u.Settle(t).Proxy.MasterPID; now != master {
		t.Errorf("the master has changed from %d to %d", master, now)
	}
	u.install(t, luaLibrary, "-- repaired\n")
	u.awaitNewMaster(t, master)
}

// With autoUpgrade off, `headgate proxy upgrade` applies an update. Without --force, it refuses an nginx that cannot serve or that
// lacks a feature in use.
func TestUpgradesByHand(t *testing.T) {
	t.Parallel()
	u := startUpdatableGateway(t, autoUpgradeOff)
	u.install(t, luaLibrary, luaWithoutFeature("cache"))
	u.awaitCondition(t, health.ProxyUpdatePending, "disabled", "proxy.autoUpgrade is off")
	u.expectCommand(t, "proxy upgrade", exitSuccess, "nginx was replaced") // no route uses the cache

	u.install(t, luaLibrary, brokenTLS)
	u.expectCommand(t, "proxy upgrade", exitFailure, "cannot serve: lua entry thread aborted")

	u.install(t, luaLibrary, brokenBalancer)
	u.expectCommand(t, "proxy upgrade", exitFailure, "request to a test server")

	u.install(t, luaLibrary, luaWithoutFeature("overload"))
	u.expectCommand(t, "proxy upgrade", exitFailure, "lacks features that are in use: overload")
	u.awaitCondition(t, health.ProxyUpdateFailed, "failed", "overload")
	master := u.Status(t).Proxy.MasterPID
	u.expectCommand(t, "proxy upgrade --force", exitSuccess, "Warning: the new nginx lacks features that are in use: overload")
	u.awaitNewMaster(t, master)
}

func TestOnlyACertificateThatWorksCanBlockAnUpdate(t *testing.T) {
	t.Parallel()
	u := startUpdatableGateway(t, autoUpgradeOff)
	u.Stop()
	u.install(t, "openssl.cnf", "")
	wrapper := product.WrapProxy(t, u.Path("nginx"), map[string]string{"OPENSSL_CONF": u.Path("openssl.cnf")})
	u.Env = append(u.Env, "HEADGATE_PROXY_BINARY="+wrapper)
	u.Start()
	u.SkipErrorLogCheck = true // OpenSSL complains about the key after the forced switch
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	product.Must(t, err)
	certificate := testcert.Sign(nil, key, &x509.Certificate{DNSNames: []string{"unserved.test", "web.test"}})
	u.Write("tls.yaml", u.httpRoute(t, "ecdsa", ""), product.TLSSecret("rsa", certificate),
		`{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: secure}, spec: {ingressClassName: headgate,
 tls: [{hosts: [web.test], secretName: rsa}],
 rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}`)
	u.Settle(t)
	u.expectCommand(t, "proxy upgrade", exitSuccess, "nginx was replaced")

	u.install(t, "openssl.cnf", strictOpenSSL)
	u.expectCommand(t, "proxy upgrade", exitFailure, "default/rsa (RSA 2048")
	product.Must(t, u.client.Get(t.Context(), "https://web.test/").Expect(http.StatusOK))

	u.expectCommand(t, "proxy upgrade --force", exitSuccess, "nginx was replaced")
	u.Settle(t)
	u.expectCommand(t, "proxy upgrade", exitSuccess, "nginx was replaced") // the key fails with the running nginx too
}
