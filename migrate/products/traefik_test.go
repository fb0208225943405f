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

// headgate uses round robin by default, so the report must mention every other strategy. That includes a mistyped name such as "Round".
func TestTraefikStrategyOtherThanRoundRobinIsReported(t *testing.T) {
	const deployment = `{apiVersion: apps/v1, kind: Deployment, metadata: {name: traefik},
  spec: {template: {spec: {containers: [{image: "traefik:v3", args: ["--entrypoints.web.address=:80"]}]}}}}`
	for strategy, wantReported := range map[string]bool{"": false, "wrr": false, "RoundRobin": false, "p2c": true, "Round": true} {
		route := `{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: app},
  spec: {routes: [{match: 'Host("a.test")', services: [{name: web, port: 80, strategy: "` + strategy + `"}]}]}}`
		verdict := convertToText(t, deployment+"\n---\n"+route)["IngressRoute shop/app"]
		if reported := strings.Contains(verdict, "endpoints take turns"); reported != wantReported {
			t.Errorf("strategy %q: reported is %t, want %t; the route %s", strategy, reported, wantReported, verdict)
		}
	}
}
