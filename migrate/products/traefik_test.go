package products

import (
	"strings"
	"testing"
)

// A Traefik process that has flags ignores its environment. A ConfigMap that envFrom names may then be missing from the input. For a
// process without flags, the missing ConfigMap may hold access checks, so the routes must fail closed.
func TestMissingEnvSourceMattersOnlyForTraefikWithoutFlags(t *testing.T) {
	container := func(fields string) string {
		return `{image: "traefik:v3", env: [{name: TRAEFIK_ENTRYPOINTS_WEB_ADDRESS, value: ":80"}], ` + fields + `}`
	}
	const envFrom = `envFrom: [{configMapRef: {name: absent}}]`
	const flag = `"--entrypoints.web.address=:80"`
	const route = `{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
  spec: {routes: [{match: 'Host("a.test")', services: [{name: web, port: 80}]}]}}`
	for _, test := range []struct {
		name, containers string
		wantClosed       bool
	}{
		{"no flags", container(envFrom), true},
		{"flag in args", container(envFrom + `, args: [` + flag + `]`), false},
		{"flag in command", container(envFrom + `, command: [/usr/local/bin/traefik, ` + flag + `]`), false},
		{"flag of a wrapper", container(envFrom + `, command: [dumb-init, --single-child, --, traefik]`), true},
		{"flag of another container", container(`args: [`+flag+`]`) + ", " + container(envFrom), true},
	} {
		deployment := `{apiVersion: apps/v1, kind: Deployment, metadata: {name: traefik}, spec: {template: {spec: {containers: [` +
			test.containers + `]}}}}`
		verdict := convertToText(t, deployment+"\n---\n"+route)["IngressRoute shop/app"]
		if closed := strings.Contains(verdict, "add ConfigMap absent"); closed != test.wantClosed {
			t.Errorf("%s: closed is %t, want %t; the route %s", test.name, closed, test.wantClosed, verdict)
		}
	}
}

func TestHeadersWithUnderscoresStillReachThePods(t *testing.T) {
	for _, route := range []string{
		`{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
  spec: {routes: [{match: 'Host("a.test")', services: [{name: web, port: 80}]}]}}`,
		`{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: app},
  spec: {virtualhost: {fqdn: a.test}, routes: [{services: [{name: web, port: 80}]}]}}`,
		`{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: app, annotations: {konghq.com/strip-path: "false"}},
  spec: {ingressClassName: kong, defaultBackend: {service: {name: web, port: {number: 80}}}}}`,
	} {
		if got := convertToText(t, route)["headers.underscores"]; got != "true" {
			t.Errorf("headers.underscores is %q for %s", got, route)
		}
	}
}

// The report must mention a strategy that headgate lacks. That includes a mistyped name such as "Round".
func TestTraefikStrategyIsKeptOrReported(t *testing.T) {
	const deployment = `{apiVersion: apps/v1, kind: Deployment, metadata: {name: traefik},
  spec: {template: {spec: {containers: [{image: "traefik:v3", args: ["--entrypoints.web.address=:80"]}]}}}}`
	algorithms := map[string]string{"": "", "wrr": "round_robin", "RoundRobin": "round_robin", "p2c": "p2c", "Round": ""}
	for strategy, wantAlgorithm := range algorithms {
		route := `{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
  spec: {routes: [{match: 'Host("a.test")', services: [{name: web, port: 80, strategy: "` + strategy + `"}]}]}}`
		outputs := convertToText(t, deployment+"\n---\n"+route)
		if got := outputs["load-balance of shop/web"]; got != wantAlgorithm {
			t.Errorf("strategy %q: the Service gets the algorithm %q, want %q", strategy, got, wantAlgorithm)
		}
		verdict, wantReported := outputs["IngressRoute shop/app"], strategy == "Round"
		if reported := strings.Contains(verdict, "uses its default algorithm instead"); reported != wantReported {
			t.Errorf("strategy %q: reported is %t, want %t; the route %s", strategy, reported, wantReported, verdict)
		}
	}
}

func TestTraefikEntryPointMiddlewaresApplyOnce(t *testing.T) {
	const site = `{apiVersion: apps/v1, kind: Deployment, metadata: {name: traefik}, spec: {template: {spec: {containers: [{
  image: "traefik:v3", ports: [{containerPort: 80, hostPort: 80}, {containerPort: 81, hostPort: 81}, {containerPort: 82, hostPort: 82}],
  args: [--providers.kubernetesgateway, --providers.kubernetescrd, "--entrypoints.plain.address=:82",
    "--entrypoints.one.address=:80", --entrypoints.one.http.middlewares=shop-prefix@kubernetescrd,
    "--entrypoints.two.address=:81", --entrypoints.two.http.middlewares=shop-prefix@kubernetescrd]}]}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: prefix}, spec: {addPrefix: {prefix: /x}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: old}, spec: {controllerName: traefik.io/gateway-controller}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: old,
  listeners: [{name: a, protocol: HTTP, port: 80, hostname: a.test}, {name: b, protocol: HTTP, port: PORT, hostname: b.test}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: app},
  spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}}`
	for port, want := range map[string]string{"80": "is alike", "81": "is alike", "82": "its entry points have different middlewares"} {
		got := convertToText(t, strings.Replace(site, "PORT", port, 1))
		if route := got["HTTPRoute shop/app-headgate"]; strings.Count(route, "/x") != 1 {
			t.Errorf("port %s: the prefix is not added once: %s", port, route)
		}
		if verdict := got["HTTPRoute shop/app"]; !strings.Contains(verdict, want) {
			t.Errorf("port %s: the route %s, want %q", port, verdict, want)
		}
	}
}

func TestBackendWithInvalidPortIsReported(t *testing.T) {
	for _, port := range []string{"0", "-1", "65536"} {
		services := `services: [{name: web, port: 80}, {name: bad, port: ` + port + `}]`
		for kind, fields := range map[string]string{
			"IngressRoute": `apiVersion: traefik.io/v1alpha1, spec: {routes: [{match: 'Host("a.test")', ` + services + `}]}`,
			"HTTPProxy":    `apiVersion: projectcontour.io/v1, spec: {virtualhost: {fqdn: a.test}, routes: [{` + services + `}]}`,
		} {
			verdict := convertToText(t, "{kind: "+kind+", metadata: {name: app}, "+fields+"}")[kind+" shop/app"]
			if !strings.Contains(verdict, "the backend bad has the port "+port) || !strings.HasPrefix(verdict, "is closed") {
				t.Errorf("the %s with port %s %s", kind, port, verdict)
			}
		}
	}
}

func TestUnknownPortNameIsNotReportedAsPortZero(t *testing.T) {
	verdict := convertToText(t, `{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
  spec: {routes: [{match: 'Host("a.test")', services: [{name: web, port: http}]}]}}`)["IngressRoute shop/app"]
	if !strings.Contains(verdict, "needs the number of the port") || strings.Contains(verdict, "the port 0") {
		t.Errorf("the route %s", verdict)
	}
}
