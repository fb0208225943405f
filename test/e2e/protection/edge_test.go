package protection_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testlog"
)

// waitTimeout is long, because the machine may be busy.
const waitTimeout = 2 * time.Minute

// settings holds the options of headgate.yaml that vary between the seeds of the randomized tests.
type settings struct {
	trustsProxy, guardsLoosePaths bool
	filters                       []*filter // access control that the configuration applies to all routes
	requiresGrants                bool
	twoClusters                   bool
	policies                      []string
	luaPath                       string
}

func (s settings) hasGlobalAuth() bool { return slices.ContainsFunc(s.filters, isGlobalAuth) }

func isGlobalAuth(f *filter) bool { return f.name == "globalAuth" }

// settingsOf derives each setting from one bit of the seed, so that a few chosen seeds cover all settings.
func settingsOf(seed uint64) settings {
	hasBit := func(position int) bool { return seed&(1<<position) != 0 }
	if seed >= firstSiteSeed {
		s := settings{requiresGrants: hasBit(0), twoClusters: hasBit(3)}
		if hasBit(1) {
			s.filters = where(worldFilters, isGlobalAuth)
		}
		return s
	}
	s := settings{trustsProxy: hasBit(0), guardsLoosePaths: hasBit(1)}
	// Bits 0 and 1 are taken, so each filter that headgate.yaml can set gets one bit from bit 2 upwards.
	configurableFilters := where(worldFilters, func(f *filter) bool { return f.configLine != "" })
	for i, f := range configurableFilters {
		if hasBit(2 + i) {
			s.filters = append(s.filters, f)
		}
	}
	return s
}

func (s settings) String() string {
	text := ""
	if s.trustsProxy {
		text += "useForwardedHeaders: true\ntrustedProxies: [" + trustedProxy + "/32]\n"
	}
	if s.guardsLoosePaths {
		text += "guardLoosePaths: true\n"
	}
	for _, f := range s.filters {
		text += f.configLine + "\n"
	}
	if s.requiresGrants {
		text += "upstreams: {requireReferenceGrants: true}\n"
	}
	if s.twoClusters {
		text += clusterSettings
	}
	if s.policies != nil {
		text += "policies: [" + strings.Join(s.policies, ", ") + "]\n"
	}
	return text
}

// clusterSettings adds a second cluster, and lets clients in 127.1.0.0/16 select a cluster with a header. The cluster green is
// unreachable, so it has no endpoints.
const clusterSettings = `clusters: [{name: blue, home: true}, {name: green, kubeconfig: /nonexistent/green, namespaces: ["*"]}]
clusterTestNetworks: [127.1.0.0/16]
`

const configuration = `
stateDir: $DIR/state
runtimeDir: $DIR/run
pluginDir: $DIR/plugins
listeners: {http: ["$HTTP_ADDRESS"], https: ["$HTTPS_ADDRESS"]}
proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 2, workerConnections: 1024, luaPath: $LUA_PATH}
allowedResponseHeaders: [X-Team]
reach: {mode: pod, routes: false}
sslRedirect: false
status: {enabled: false}
lossGuard: {minimum: 1000000}
metrics: {listen: ""}
dashboard: {listen: ""}
`

const commonObjects = `{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: headgate},
    spec: {controller: headgate.io/ingress}}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: other}, spec: {controller: example.org/other}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: headgate}, spec: {controllerName: headgate.io/ingress}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: common}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {namespace: common, name: markers},
  spec: {gatewayClassName: headgate, listeners: [{name: http, protocol: HTTP, port: 80, hostname: route.marker.test}]}}
---
`

// markerManifests holds two marker objects, which tell a test when the daemon has caught up with its edits. The markers are an Ingress and
// an HTTPRoute that refer to a missing Service, so the daemon reports a problem as soon as it has processed one. The format argument is the
// name of both.
const markerManifests = `{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {namespace: common, name: %[1]s},
    spec: {ingressClassName: headgate,
  rules: [{host: %[1]s.marker.test, http: {paths: [{path: /, pathType: Prefix,
      backend: {service: {name: missing, port: {number: 80}}}}]}}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {namespace: common, name: %[1]s},
  spec: {parentRefs: [{name: markers}], rules: [{matches: [{path: {value: /%[1]s}}], backendRefs: [{name: missing, port: 80}]}]}}`

// testGateway is the daemon with its nginx, and the folder or API server from which it reads objects. The tests treat it as a black box.
type testGateway struct {
	source
	t           *testing.T
	dir         string
	daemon      *exec.Cmd
	log         testlog.Buffer
	markerCount int
}

func newTestGateway(t *testing.T, kind sourceKind, s settings) *testGateway {
	t.Helper()
	g := &testGateway{t: t, dir: product.PublicDir(t)}
	if kind == sourceCluster {
		g.source = startCluster(t)
	} else {
		g.source = folderSource{t, g.path("manifests")}
		noError(t, os.Mkdir(g.path("manifests"), 0o700))
	}
	placeholders := strings.NewReplacer(
		"$DIR", g.dir,
		"$HTTP_ADDRESS", fmt.Sprintf("%s:%d", edgeAddress, httpPort),
		"$HTTPS_ADDRESS", fmt.Sprintf("%s:%d", edgeAddress, httpsPort),
		"$LUA_PATH", fmt.Sprintf("%q", s.luaPath))
	text := placeholders.Replace(configuration) + g.source.setting() + "\n" + s.String()
	noError(t, os.WriteFile(g.path("headgate.yaml"), []byte(text), 0o600))
	noError(t, os.Mkdir(g.path("plugins"), 0o700))
	noError(t, os.WriteFile(g.path("plugins/pass.lua"), []byte(passPlugin), 0o600))
	noError(t, os.WriteFile(g.path("plugins/move.lua"), []byte(movePlugin), 0o600))
	g.write(map[string][]document{"common": {{id: "common", text: commonObjects + serviceManifest("common", "auth", authAddress)}}})
	t.Cleanup(func() {
		if g.daemon != nil {
			g.stop(syscall.SIGTERM)
		}
		if lines := product.SeriousErrors(g.dir); lines != "" {
			t.Errorf("the proxy has logged errors that no input should cause:\n%s", tail(lines))
		}
		if t.Failed() {
			t.Logf("the end of the proxy's error log:\n%s", tail(product.ErrorLogs(g.dir)))
		}
	})
	return g
}

func (g *testGateway) path(name string) string { return filepath.Join(g.dir, name) }

func tail(text string) string { return text[max(0, len(text)-3000):] }

func (g *testGateway) start() {
	g.daemon = exec.Command(product.Binary(), "run", "--config", g.path("headgate.yaml"))
	g.daemon.Stdout, g.daemon.Stderr = &g.log, &g.log
	g.daemon.WaitDelay = time.Second // a proxy that outlives the daemon keeps the pipe open
	noError(g.t, g.daemon.Start())
}

// stop ends the daemon. SIGTERM also stops nginx, while SIGKILL leaves nginx running.
func (g *testGateway) stop(signal syscall.Signal) {
	_ = g.daemon.Process.Signal(signal)
	if err := g.daemon.Wait(); err != nil && signal != syscall.SIGKILL {
		g.t.Errorf("the daemon did not stop cleanly: %v\n%s", err, tail(g.log.String()))
	}
	g.daemon = nil
}

// restartProxy stops nginx, and waits until the daemon has restarted it with the state that was saved on disk.
func (g *testGateway) restartProxy() {
	var before, after proxyState
	product.Within(g.t, waitTimeout, func() error { return g.getJSON(controlSocket, "state", &before) })
	noError(g.t, syscall.Kill(before.MasterPID, syscall.SIGQUIT)) // after SIGTERM, nginx would kill a worker that is slow to exit
	product.Within(g.t, waitTimeout, func() error {
		if err := g.getJSON(controlSocket, "state", &after); err != nil {
			return err
		}
		if after.MasterPID == before.MasterPID || after.MasterPID == 0 {
			return errors.New("no new master")
		}
		return nil
	})
}

const (
	adminSocket   = "run/admin/admin.sock"
	controlSocket = "run/proxy/control.sock"
)

// proxyState is the response of the control socket. A Generation identifies a version of nginx.conf, and a worker is Leaving once it
// has stopped accepting connections.
type proxyState struct {
	MasterPID  int
	Generation string
	Workers    []struct {
		Generation string
		Leaving    bool
	}
}

type status struct {
	Ready    bool
	Problems []struct{ Kind, Namespace, Name, Reason, Message string }
}

func (g *testGateway) getJSON(socket, endpoint string, response any) error {
	return httpclient.Unix(g.path(socket)).Get(context.Background(), "http://localhost/v1/"+endpoint).Decode(response)
}

// awaitSync waits until the proxy serves all objects written so far, and no worker with an older nginx.conf accepts connections. It
// writes new marker objects and waits for their problems, which the daemon reports only after it has updated the proxy.
func (g *testGateway) awaitSync() (daemonStatus status) {
	g.markerCount++
	markerName := fmt.Sprintf("marker-%d", g.markerCount)
	g.write(map[string][]document{markerName: {{id: markerName, text: fmt.Sprintf(markerManifests, markerName)}}})
	product.Within(g.t, waitTimeout, func() error {
		time.Sleep(80 * time.Millisecond) // the status is large: polling it faster would slow the daemon down
		daemonStatus = status{}
		var proxy proxyState
		if err := errors.Join(g.getJSON(adminSocket, "status", &daemonStatus), g.getJSON(controlSocket, "state", &proxy)); err != nil {
			return fmt.Errorf("%w\n%s", err, tail(g.log.String()))
		}
		var waiting []string
		pendingMarkers := []string{string(ingress), string(httpRoute)}
		for _, p := range daemonStatus.Problems {
			if p.Name == markerName {
				pendingMarkers = slices.DeleteFunc(pendingMarkers, func(markerKind string) bool { return markerKind == p.Kind })
			}
			if p.Reason == "SettingsWait" { // a route is waiting for an nginx reload
				waiting = append(waiting, p.Message)
			}
		}
		for _, worker := range proxy.Workers {
			if worker.Generation != proxy.Generation && !worker.Leaving {
				waiting = append(waiting, "a worker of an earlier configuration")
			}
		}
		waiting = append(waiting, pendingMarkers...)
		if !daemonStatus.Ready {
			waiting = append(waiting, "readiness")
		}
		if len(waiting) > 0 {
			return fmt.Errorf("%s: still waiting for %s\n%s", markerName, strings.Join(waiting, ", "), tail(g.log.String()))
		}
		return nil
	})
	return daemonStatus
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
