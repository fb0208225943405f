package protection_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"headgate/test/kit/product"
)

const denyTestClient = "nginx.ingress.kubernetes.io/allowlist-source-range: 192.0.2.0/24"

// prefixIngress routes one prefix to a Service. object is "namespace/name", and host may be "".
func prefixIngress(object, host, path, service, annotations string) string {
	namespace, name, _ := strings.Cut(object, "/")
	return flowManifest("networking.k8s.io/v1", "Ingress", fmt.Sprintf("%s, namespace: %s, annotations: {%s}", name, namespace, annotations),
		fmt.Sprintf("spec: {ingressClassName: headgate, rules: [{host: %q, http: {paths: [{path: %s, pathType: Prefix, "+
			"backend: {service: {name: %s, port: {number: 80}}}}]}}]}", host, path, service))
}

func (s smallSite) writeServices(t *testing.T, namespaces ...string) {
	address := startPlainBackend(t)
	for _, namespace := range namespaces {
		s.Write(namespace+".yaml", product.Service{Name: "web", Namespace: namespace}.At(address),
			product.Service{Name: "app", Namespace: namespace}.At(address))
	}
}

func TestEachGuardOfLoosePathsStaysInItsNamespace(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		setting                   string
		sameService, otherService int
	}{
		"unset": {"", 400, 200}, "true": {"guardLoosePaths: true", 400, 400}, "false": {"guardLoosePaths: false", 200, 200},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSmallSite(t, c.setting)
			s.writeServices(t, "shop", "rival")
			const api = "gateway.networking.k8s.io/v1"
			route := func(namespace, rules string) string {
				return flowManifest(api, "HTTPRoute", "site, namespace: "+namespace,
					"spec: {parentRefs: [{name: edge, namespace: default}], hostnames: [route.test], rules: ["+rules+"]}")
			}
			s.Write("site.yaml", prefixIngress("shop/site", "shop.test", "/", "web", ""),
				prefixIngress("shop/admin", "shop.test", "/admin", "web", denyTestClient),
				prefixIngress("shop/staff", "shop.test", "/staff", "app", denyTestClient),
				prefixIngress("rival/cart", "shop.test", "/CART", "web", denyTestClient),
				prefixIngress("rival/broken", "shop.test", "/HELP", "web", "nginx.ingress.kubernetes.io/auth-type: basic"),
				flowManifest(api, "GatewayClass", "ours", "spec: {controllerName: headgate.io/ingress}"),
				flowManifest(api, "Gateway", "edge", "spec: {gatewayClassName: ours, listeners: [{name: web, protocol: HTTP, port: "+s.port+
					", hostname: route.test, allowedRoutes: {namespaces: {from: All}}}]}"),
				route("shop", "{backendRefs: [{name: web, port: 80}]}"),
				// The rival names the shop's Service without a grant, so its rule fails closed.
				route("rival", "{matches: [{path: {value: /CART}}], backendRefs: [{name: web, namespace: shop, port: 80}]}"))
			s.Start()
			s.expectStatuses(t, map[string]int{
				"127.0.0.1 shop.test/admin": 403, "127.0.0.1 shop.test/ADMIN": c.sameService, "127.0.0.1 shop.test/Staff": c.otherService,
				"127.0.0.1 shop.test/CART": 403, "127.0.0.1 shop.test/cart": 200, "127.0.0.1 shop.test/cart;a": 200,
				"127.0.0.1 shop.test/HELP": 503, "127.0.0.1 shop.test/help": 200,
				"127.0.0.1 route.test/CART": 500, "127.0.0.1 route.test/cart": 200,
			})
		})
	}
}

func TestDelegatedHostnamesReachNoOtherCatchAll(t *testing.T) {
	t.Parallel()
	s := newSmallSite(t, "policies: [{use: platform/hosts}]")
	s.writeServices(t, "platform", "a", "b")
	delegate := func(more string) {
		s.Write("policy.yaml", flowManifest("headgate.io/v1alpha1", "EdgePolicy", "hosts, namespace: platform", `spec: {delegate: [
			{host: "*.a.test", paths: {/: [a]}}, {host: "*.b.test", paths: {/: [b]}}, {host: lent.b.test, paths: {/: [a]}},
			{host: shared.a.test, paths: {/: [a], /blog: [b]}}`+more+"]}"))
	}
	delegate("")
	s.Write("site.yaml", prefixIngress("b/shop", "shop.b.test", "/", "web", ""), prefixIngress("b/api", "", "/api", "web", ""),
		prefixIngress("platform/ping", "", "/ping", "web", ""),
		prefixIngress("a/filtered", "", "/filtered", "web", "nginx.ingress.kubernetes.io/enable-cors: 'true'"),
		flowManifest("networking.k8s.io/v1", "Ingress", "rest, namespace: a",
			"spec: {ingressClassName: headgate, defaultBackend: {service: {name: web, port: {number: 80}}}}"))
	s.Start()
	s.expectStatuses(t, map[string]int{
		"127.0.0.1 unused.b.test": 404, "127.0.0.1 deep.unused.b.test": 404, "127.0.0.1 UNUSED.b.test.": 404, "127.0.0.1 shared.a.test": 404,
		"127.0.0.1 unused.b.test/filtered": 404, "127.0.0.1 unused.a.test/api": 404,
		"127.0.0.1 unused.a.test": 200, "127.0.0.1 lent.b.test": 200, "127.0.0.1 other.test": 200, "127.0.0.1 b.test": 200,
		"127.0.0.1 shop.b.test": 200, "127.0.0.1 unused.b.test/api": 200,
		"127.0.0.1 unused.b.test/ping": 200, "127.0.0.1 unused.b.test/healthz": 200,
	})
	if said := s.Output("explain", "http://unused.b.test:"+s.port); !strings.Contains(said, "does not delegate this hostname") {
		t.Errorf("explain says:\n%s", said)
	}

	delegate(`, {host: "*", paths: {}}`)
	s.Write("late.yaml", prefixIngress("a/late", "late.test", "/", "web", ""), prefixIngress("a/own", "own.a.test", "/", "web", ""))
	s.expectStatuses(t, map[string]int{
		"127.0.0.1 other.test": 404, "127.0.0.1 127.0.0.1": 404, "127.0.0.1 late.test": 404, "127.0.0.1 other.test/ping": 200,
		"127.0.0.1 unused.a.test": 200, "127.0.0.1 own.a.test": 200, "127.0.0.1 shop.b.test": 200,
	})
}

// proxyWithoutModSecurity returns a copy of the tests' nginx in an installation of its own, which lacks that module.
func proxyWithoutModSecurity(t *testing.T) string {
	const binaryPath, modulesPath = "/usr/sbin/nginx", "/usr/lib/nginx/modules"
	proxy := product.Proxy()
	if proxy != binaryPath {
		return proxy // only the host's own nginx has the module
	}
	root := product.PublicDir(t)
	files, err := filepath.Glob(modulesPath + "/*")
	noError(t, err)
	for _, file := range append(files, binaryPath) {
		if !strings.Contains(file, "modsecurity") {
			noError(t, os.MkdirAll(filepath.Dir(root+file), 0o755))
			noError(t, os.WriteFile(root+file, []byte(product.Read(t, file)), 0o755))
		}
	}
	libraries, err := filepath.Glob("/usr/lib/*-linux-gnu")
	noError(t, err)
	for _, folder := range append(libraries, "/usr/share") {
		noError(t, os.Symlink(folder, root+folder))
	}
	return root + binaryPath
}

func TestABlockingFirewallFailsClosedWithoutItsPackages(t *testing.T) {
	t.Parallel()
	for setting, want := range map[string]int{"block: true": 503, "block: false": 200} {
		s := newSmallSite(t, fmt.Sprintf("modsecurity: {%s}\nproxy: {mode: managed, stopWithDaemon: true, workerProcesses: 1, binary: %s}",
			setting, proxyWithoutModSecurity(t)))
		s.Write("site.yaml", smallIngress("open", "headgate", "web", ""),
			smallIngress("inspected", "headgate", "web", "nginx.ingress.kubernetes.io/enable-modsecurity: 'true'"))
		s.Start()
		s.expectStatuses(t, map[string]int{"127.0.0.1 inspected.test": want, "127.0.0.1 open.test": 200})
		if problems := fmt.Sprint(s.Status(t).Problems); !strings.Contains(problems, "libnginx-mod-http-modsecurity") {
			t.Errorf("no problem names the package: %s", problems)
		}
	}
}
