package traefik

import (
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"headgate/cmd/headgate/migrate/frame"
	"headgate/cmd/headgate/migrate/report"
	"headgate/gateway/snapshot"
)

const site = `{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {name: traefik}, spec: {valuesContent: "ports: {web: {redirectTo: {port: websecure}}}"}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: staff}, spec: {basicAuth: {secret: staff}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: strip}, spec: {stripPrefix: {prefixes: [/api]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: bouncer}, spec: {plugin: {bouncer: {}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: shop}, spec: {tls: {secretName: shop}, routes: [
  {match: 'Host("a.test") && PathPrefix("/api")', middlewares: [{name: strip}], services: [{name: api, port: 80}]},
  {match: 'Host("a.test") && PathPrefix("/admin")', priority: 99, middlewares: [{name: staff}], services: [{name: web, port: 80}]},
  {match: 'Host("a.test") && PathPrefix("/admin/open")', services: [{name: hidden, port: 80}]}]}}
---
{apiVersion: traefik.containo.us/v1alpha1, kind: IngressRoute, metadata: {name: guarded}, spec: {routes: [
  {match: 'Host("b.test")', middlewares: [{name: bouncer}], services: [{name: web, port: 80}]}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: wiki, annotations: {traefik.ingress.kubernetes.io/router.middlewares: shop-staff@kubernetescrd}},
 spec: {rules: [{host: c.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}`

func TestASiteOfK3s(t *testing.T) {
	products := []frame.Product{Product()}
	in := frame.NewInput(products)
	for text := range strings.SplitSeq(site, "\n---\n") {
		var manifest frame.Map
		if err := yaml.Unmarshal([]byte(text), &manifest); err != nil {
			t.Fatal(err)
		}
		in.Add(frame.NewObject("", manifest, "shop"))
	}
	result := frame.Convert(in, products, frame.Options{
		Gateway: snapshot.Key{Namespace: "edge"}, GatewayClass: "headgate", Set: func(string, string, ...string) bool { return true },
	})
	written := map[string]string{}
	for _, m := range result.Manifests {
		written[m.Kind+" "+m.Name] = report.Compact(m.Annotations) + report.Compact(m.Body)
	}
	for name, texts := range map[string][]string{
		"HTTPRoute shop":             {`"replacePrefixMatch":"/"`, `"value":"/admin[^/].*"`, `"kind":"EdgePolicy","name":"staff"`},
		"HTTPRoute guarded":          {frame.ClosedPolicy},
		"HTTPRoute wiki":             {`"headgate.io/policies":"staff"`},
		"HTTPRoute traefik-redirect": {`"scheme":"https","statusCode":301`, `"statusCode":308`},
		"EdgePolicy staff":           {`"secret":"staff"`},
	} {
		for _, text := range texts {
			if !strings.Contains(written[name], text) {
				t.Errorf("%s lacks %s:\n%s", name, text, written[name])
			}
		}
	}
	if strings.Contains(written["HTTPRoute shop"], "hidden") {
		t.Errorf("a rule of lower priority opens a protected path:\n%s", written["HTTPRoute shop"])
	}
	for o, verdict := range result.Verdicts {
		if (verdict.Verdict == report.Alike) == (o.Name == "guarded") {
			t.Errorf("%s: %+v", o, verdict)
		}
	}
}
