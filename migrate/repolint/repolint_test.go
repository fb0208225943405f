package repolint

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/txtar"

	"headgate/config"
	"headgate/gateway/admission"
	"headgate/gateway/model"
	"headgate/migrate/framework"
	"headgate/migrate/gitops"
	"headgate/ops/lint"
)

const ingress = `apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    nginx.ingress.kubernetes.io/whitelist-source-range: 10.0.0.0/8
spec:
  rules:
  - host: shop.${DOMAIN}
    http:
      paths:
      - &first {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
      - {<<: *first, path: /api}
`

const overlays = `-- base/kustomization.yaml --
resources: [ingress.yaml]
-- prod/kustomization.yaml --
{resources: [../base], patches: [{path: patch.yaml}]}
-- prod/patch.yaml --
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: shop, labels: {a: b}}}
-- test/kustomization.yaml --
{resources: [../base], namespace: test}
`

func lintArchive(t *testing.T, archive string) (result lint.Report, errorLines string) {
	var files []lint.File
	for _, f := range txtar.Parse([]byte(archive)).Files {
		files = append(files, lint.File{Name: f.Name, Content: f.Data, Found: true})
	}
	options := lint.Options{Config: config.Default(), GatewayClass: "headgate"}
	result = Run(t.Context(), &gitops.Files{Namespace: "default"}, files, options, time.Unix(1e9, 0))
	for _, f := range result.Findings {
		if f.Severity == lint.Error {
			errorLines += fmt.Sprintf("%s:%d: %s: %s\n", f.File, f.Line, f.Field, f.Message)
		}
	}
	return result, errorLines
}

func TestASoundRepositoryPasses(t *testing.T) {
	result, errs := lintArchive(t, overlays+"-- base/ingress.yaml --\n"+ingress+`-- chart/templates/ingress.yaml --
kind: Ingress
{{- end }}
-- chart/values.yaml --
kind: Service
-- gke.yaml --
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: a, annotations: {networking.gke.io/managed-certificates: a}}}
-- playbook.yaml --
- hosts: all
-- secret.yaml --
{apiVersion: v1, kind: Secret, metadata: {name: a}, data: {a: "ENC[AES256_GCM,data:YQ==]"}, sops: {}}
-- example.yaml --
{apiVersion: v1, kind: Secret, metadata: {name: b}, data: {a: <change me>}}
`)
	if errs != "" || result.Objects != 2 || result.Skipped != (lint.Skipped{Templates: 1, Encrypted: 1, Others: 2}) {
		t.Errorf("got %+v", result)
	}
}

func TestAVariableWithoutAValueIsNoError(t *testing.T) {
	for _, value := range []string{"10.0.0.0/8", "80"} {
		result, errs := lintArchive(t, "-- a.yaml --\n"+strings.Replace(ingress, value, "${OFFICE}", 1))
		if errs != "" || result.Objects != 1 {
			t.Errorf("in place of %s: %+v", value, result)
		}
	}
}

func TestABrokenIngressFailsInEveryLayout(t *testing.T) {
	const argo = "-- a.yaml --\n{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: a}, spec: {source: {path: base}}}\n"
	for _, c := range []struct{ right, wrong, line string }{
		{"10.0.0.0/8", "nonsense", "6"},
		{"http:", "htp:", "10"},
		{"kind: Ingress", "kind: Ingres", "1"},
		{"kind:", "Kind:", "1"},
		{"apiVersion:", "apiversion:", "1"},
		{"  name: shop", "  nme: shop", "4"},
		{"path: /api", "path: /api, path: /b", "13"},
		{"  name: shop", "\tname: shop", "4"},
	} {
		for _, layout := range []string{"", overlays, argo} {
			_, errs := lintArchive(t, layout+"-- base/ingress.yaml --\n"+strings.Replace(ingress, c.right, c.wrong, 1))
			if !strings.Contains(errs, "base/ingress.yaml:"+c.line+":") {
				t.Errorf("%q in %.20q: got %q, want an error in line %s", c.wrong, layout, errs, c.line)
			}
		}
	}
}

func TestMistakesBetweenFilesFail(t *testing.T) {
	for want, other := range map[string]string{
		`"shop.${DOMAIN}" belongs to`: "-- other/ingress.yaml --\n" + strings.Replace(ingress, "name: shop", "name: other", 1),
		"already set":                 "-- job.yaml --\n{apiVersion: batch/v1, kind: Job, spec: {}, spec: {}}",
		"defines it already":          "-- base/copy.yaml --\n" + ingress,
		"no resource matches":         strings.Replace(overlays, "name: shop", "name: misspelt", 1),
		"base/unlisted.yaml:10":       overlays + "-- base/unlisted.yaml --\n" + strings.Replace(ingress, "http:", "htp:", 1),
	} {
		if _, errs := lintArchive(t, "-- base/ingress.yaml --\n"+ingress+other); !strings.Contains(errs, want) {
			t.Errorf("got %q, want %q", errs, want)
		}
	}
}

// tenantsArchive deploys one base for each tenant. The route's Service is in the base.
func tenantsArchive(tenants int, route string) string {
	archive := "-- base/kustomization.yaml --\nresources: [app.yaml]\n-- base/app.yaml --\n" + route +
		"\n---\n{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}\n"
	for i := range tenants {
		archive += fmt.Sprintf("-- t%d/kustomization.yaml --\n{resources: [../base], namespace: t%[1]d}\n", i)
	}
	return archive
}

func TestAVariantBorrowsOnlyWhatItMentions(t *testing.T) {
	const tenants = 5
	route := strings.Replace(ingress, "whitelist-source-range: 10.0.0.0/8", "auth-url: http://login.sso.svc/check", 1)
	repository := &gitops.Files{Namespace: "default", ReadUnlisted: true}
	for _, f := range txtar.Parse([]byte(tenantsArchive(tenants, route) + `-- shared/all.yaml --
{apiVersion: v1, kind: Service, metadata: {namespace: sso, name: login}, spec: {type: ExternalName, externalName: idp.vendor.svc}}
---
{apiVersion: v1, kind: Service, metadata: {namespace: vendor, name: idp}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {namespace: vendor, name: x7, labels: {kubernetes.io/service-name: idp}}}
---
{apiVersion: v1, kind: Service, metadata: {namespace: sso, name: unrelated}}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: edge}}
`)).Files {
		repository.Add(f.Name, f.Data)
	}
	repository.Read(framework.NewInput(nil))
	variants := separateVariants(repository.Documents())
	lendReferenced(variants, repository.Documents(), nil, lint.Options{Config: config.Default()})
	if len(variants) != tenants {
		t.Fatalf("got %d variants, want one for each tenant", len(variants))
	}
	want := []string{
		"EndpointSlice vendor/x7", "Ingress t4/shop", "IngressClass edge", "Service sso/login", "Service t4/web", "Service vendor/idp",
	}
	if got := slices.Sorted(maps.Keys(variants[tenants-1].byID)); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

type countingProxy struct{ settingsTests int }

func (*countingProxy) CheckRegexes(_ context.Context, patterns []string) (map[string]string, error) {
	return admission.GuessRegexes(patterns), nil
}

func (p *countingProxy) TestSettings(context.Context, *model.Model) (map[string]string, error) {
	p.settingsTests++
	return map[string]string{}, nil
}

func TestNginxStartsOnceAndOnlyIfAValueNeedsIt(t *testing.T) {
	const plainRoute = `{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: shop},
  spec: {parentRefs: [{name: public, namespace: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}}`
	withBuffers := strings.Replace(ingress, "whitelist-source-range: 10.0.0.0/8", `proxy-buffers-number: "16"`, 1)
	for route, want := range map[string]int{plainRoute: 0, ingress: 0, withBuffers: 1} {
		var files []lint.File
		for _, f := range txtar.Parse([]byte(tenantsArchive(4, route))).Files {
			files = append(files, lint.File{Name: f.Name, Content: f.Data, Found: true})
		}
		starts, proxy := 0, &countingProxy{}
		options := lint.Options{Config: config.Default(), GatewayClass: "headgate"}
		options.WithProxy = func(_ context.Context, _ config.Config, use func(admission.Proxy)) error {
			starts++
			use(proxy)
			return nil
		}
		result := Run(t.Context(), &gitops.Files{Namespace: "default"}, files, options, time.Unix(1e9, 0))
		if starts != want || proxy.settingsTests != want || result.Objects != 4 || len(result.Notes) > 0 {
			t.Errorf("%d starts and %d tests of settings, want %d; %+v for\n%s", starts, proxy.settingsTests, want, result, route)
		}
	}
}

func TestANamedFileBorrowsFromTheNamespaceOfTheCommandLine(t *testing.T) {
	const service = "-- shared.yaml --\n{apiVersion: v1, kind: Service, metadata: {namespace: team, name: api}, spec: {ports: [{port: 80}]}}"
	const route = `{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: named}, spec: {rules: [{host: named.test,
  http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: api, port: {number: 80}}}}]}}]}}`
	files := []lint.File{{Name: "named.yaml", Content: []byte(route)}}
	for _, f := range txtar.Parse([]byte(tenantsArchive(2, ingress) + service)).Files {
		files = append(files, lint.File{Name: f.Name, Content: f.Data, Found: true})
	}
	options := lint.Options{Config: config.Default(), GatewayClass: "headgate", Namespace: "team"}
	result := Run(t.Context(), &gitops.Files{Namespace: "team"}, files, options, time.Unix(1e9, 0))
	if result.Objects != 3 || len(result.Findings) > 0 {
		t.Errorf("got %+v, want 3 objects and no findings", result)
	}
}

// expiringProxy rejects every pattern, and stops after it has answered two times.
type expiringProxy struct {
	countingProxy
	answers int
}

func (p *expiringProxy) CheckRegexes(_ context.Context, patterns []string) (map[string]string, error) {
	if p.answers++; p.answers > 2 {
		return nil, context.DeadlineExceeded
	}
	errorByPattern := map[string]string{}
	for _, pattern := range patterns {
		errorByPattern[pattern] = "numbers out of order"
	}
	return errorByPattern, nil
}

func TestAFailureOfNginxDoesNotSpreadToOtherVariants(t *testing.T) {
	const overlay = `{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {ssl-ciphers: %s}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: shop, annotations: {nginx.ingress.kubernetes.io/use-regex: "true"}},
  spec: {rules: [{host: shop.test, http: {paths: [{path: "/%d{2,1}", pathType: ImplementationSpecific,
    backend: {service: {name: web, port: {number: 80}}}}]}}]}}`
	var files []lint.File
	for i, ciphers := range []string{"UNKNOWN", "UNKNOWN", "HIGH", "HIGH", "HIGH"} {
		files = append(files,
			lint.File{Name: fmt.Sprintf("t%d/kustomization.yaml", i), Content: []byte("resources: [app.yaml]"), Found: true},
			lint.File{Name: fmt.Sprintf("t%d/app.yaml", i), Content: fmt.Appendf(nil, overlay, ciphers, i), Found: true})
	}
	options := lint.Options{Config: config.Default(), GatewayClass: "headgate"}
	options.Config.Compat.IngressNginx.ConfigMap = "default/settings"
	starts := 0
	options.WithProxy = func(_ context.Context, c config.Config, use func(admission.Proxy)) error {
		starts++
		if strings.Contains(fmt.Sprint(c), "UNKNOWN") {
			return errors.New("no cipher match")
		}
		use(&expiringProxy{})
		return nil
	}
	result := Run(t.Context(), &gitops.Files{Namespace: "default"}, files, options, time.Unix(1e9, 0))
	if result.Errors != 3 || starts != 3 || !slices.Contains(result.Notes, "no proxy was started: no cipher match") {
		t.Errorf("got %d starts and %+v, want 3 starts, 3 errors and a note about the ciphers", starts, result)
	}
}
