package ingressnginx

import (
	"fmt"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"

	"headgate/migrate/gitops"
	"headgate/migrate/report"
)

const (
	shopIngress = `{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: shop}, spec: {ingressClassName: nginx,
  rules: [{host: shop.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}
`
	readySite = "-- site/ingress.yaml --\n" + shopIngress + `-- site/controller.yaml --
{apiVersion: apps/v1, kind: Deployment, metadata: {name: controller},
  spec: {template: {spec: {hostNetwork: true, containers: [{name: c, args: [/nginx-ingress-controller]}]}}}}
`
	encryptedValue = `"ENC[AES256_GCM,data:YQ==]"`
)

func helmRelease(name, chart, spec string) string {
	return fmt.Sprintf("-- %s.yaml --\n{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: %[1]s}, "+
		"spec: {chart: {spec: {chart: %s}}, %s}}\n", name, chart, spec)
}

func argoApplication(source string) string {
	return "-- app.yaml --\n{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: app}, " +
		"spec: {destination: {namespace: edge}, source: " + source + "}}\n"
}

func migrateRepository(t *testing.T, archive string, accepted ...string) *Report {
	t.Helper()
	files := &gitops.Files{Namespace: "default"}
	for _, f := range txtar.Parse([]byte(archive)).Files {
		files.Add(f.Name, f.Data)
	}
	in, options := NewInput(), testOptions()
	in.AddReleases(in.AddFiles(files))
	options.Accepted = report.Accept(accepted)
	result, err := Migrate(in, options)
	if err != nil {
		t.Fatal(err)
	}
	return result
}

func TestHiddenRoutesLeadTheReportUntilAccepted(t *testing.T) {
	for _, hidden := range []string{
		helmRelease("wiki", "wiki", "values: {ingress: {enabled: true}}"),
		helmRelease("wiki", "wiki", "values: {server: {ingress: {main: {hosts: [a]}}}}"),
		helmRelease("wiki", "wiki", "values: {ingress: {enabled: false, web: {enabled: true}}}"),
		helmRelease("wiki", "wiki", "values: {ingressEnabled: true}"),
		helmRelease("wiki", "wiki", "values: {expose: {type: ingress}}"),
		helmRelease("wiki", "wiki", "values: {extraObjects: [{kind: Ingress, spec: {}}]}"),
		helmRelease("wiki", "wiki", "valuesFrom: [{kind: ConfigMap, name: elsewhere}]"),
		argoApplication("{chart: wiki, helm: {values: 'ingress: {enabled: true}'}}"),
		argoApplication("{chart: wiki, helm: {parameters: [{name: ingress.enabled, value: 'true'}]}}"),
		argoApplication("{path: other/repository}"),
		"-- login.yaml --\n{apiVersion: login.test/v1, kind: Login, metadata: {name: a}, spec: {ingress: {enabled: true}}}",
		"-- wiki/values.yaml --\nwiki: {ingress: {enabled: true}}",
		"-- wiki/templates/ingress.yaml --\nkind: Ingress\n{{ end }}",
		"-- wiki/kustomization.yaml --\npatches: [{path: gone.yaml}]",
		"-- route.yaml --\n{kind: " + encryptedValue + ", spec: {}, sops: {}}",
	} {
		result := migrateRepository(t, readySite+hidden)
		text := string(result.Page().Text())
		if _, body, _ := strings.Cut(text, "\n\n"); result.Ready() || !strings.HasPrefix(body, "Not examined") {
			t.Errorf("%s\ngives:\n%s", hidden, text)
		} else if !migrateRepository(t, readySite+hidden, result.Findings[0].Cause).Ready() {
			t.Errorf("%s\ncannot be accepted:\n%s", hidden, text)
		}
	}
}

func TestFilesWithoutRoutesNeedNoReview(t *testing.T) {
	const secret = "-- s/secret.yaml --\n{apiVersion: v1, kind: Secret, metadata: {name: a}, data: {a: " + encryptedValue + "}, sops: {}}\n"
	for _, harmless := range []string{
		helmRelease("wiki", "wiki", "values: {ingress: {enabled: false, hosts: [a]}, networkPolicy: {ingress: {enabled: true}}}"),
		helmRelease("wiki", "wiki", "values: {ingress: {enabled: false, tls: {enabled: true}}, ingressEnabled: false}"),
		helmRelease("alerts", "alerts", "values: {config: {route: {receiver: mail}}}"),
		secret + helmRelease("wiki", "wiki", "valuesFrom: [{kind: Secret, name: a}]"),
		secret + "-- s/kustomization.yaml --\ngenerators: ['{apiVersion: viaduct.ai/v1, kind: ksops, files: [secret.yaml]}']",
		strings.Replace(secret, "Secret", encryptedValue, 1),
		"-- wiki/templates/role.yaml --\nkind: Role\n{{ end }}",
		"-- wiki/kustomization.yaml --\nhelmCharts: [{name: wiki, releaseName: shop}, {name: cache, releaseName: shop}]",
	} {
		if result := migrateRepository(t, readySite+harmless); !result.Ready() {
			t.Errorf("%s\ngives:\n%s", harmless, result.Page().Text())
		}
	}
}

func TestRepositoriesAreReadAsTheirToolsReadThem(t *testing.T) {
	wrapper := func(name, values string) string {
		return fmt.Sprintf("-- %s/Chart.yaml --\n{name: %[1]s, dependencies: [{name: ingress-nginx}]}\n"+
			"-- %[1]s/values.yaml --\ningress-nginx: %s\n", name, values)
	}
	valuesOf := func(class string) string {
		return fmt.Sprintf("{controller: {ingressClassResource: {name: %s, controllerValue: k8s.io/%[1]s}, "+
			"extraArgs: {default-ssl-certificate: 'edge/${DOMAIN/./-}-tls'}}}", class)
	}
	public := wrapper("public", "{controller: {ingressClass: public, ingressClassResource: {name: public, controllerValue: k8s.io/public}}}")
	const selfDeploying = `-- clusters/a/kustomization.yaml --
resources: [sync.yaml, ../../site]
-- clusters/a/sync.yaml --
{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: a}, spec: {path: ./clusters/a}}
-- site/kustomization.yaml --
resources: [controller.yaml, ingress.yaml]
patches: [{patch: '{apiVersion: v1, kind: ConfigMap, metadata: {name: misspelt}}'}]
`
	for name, c := range map[string]struct {
		archive string
		want    []string
	}{
		"two wrapper charts":          {wrapper("ingress-nginx", "{}") + public, []string{"class nginx", "class public"}},
		"a wrapper beside a workload": {readySite + public, []string{"class nginx", "class public"}},
		"a wrapper of Argo CD": {
			public + argoApplication("{path: public, helm: {valueFiles: [prod.yaml]}}") +
				"-- public/prod.yaml --\ningress-nginx: {controller: {kind: DaemonSet}}",
			[]string{"DaemonSet edge/app-ingress-nginx-controller, class public"},
		},
		"an expression without a value": {
			helmRelease("a", "ingress-nginx", "values: "+valuesOf("a")) + helmRelease("b", "ingress-nginx", "values: "+valuesOf("b")),
			[]string{"defaultCertificate: edge/${DOMAIN/./-}-tls"},
		},
		"RKE2": {
			"-- a.yaml --\n" + shopIngress + `---
{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {name: rke2-ingress-nginx, namespace: kube-system},
  spec: {valuesContent: 'controller: {config: {use-forwarded-headers: "true"}}'}}`,
			[]string{"DaemonSet kube-system/rke2-ingress-nginx-controller", "1 Ingress: ", "use-forwarded-headers"},
		},
		"the official manifest": {
			`-- kustomization.yaml --
resources: [https://git.test/kubernetes/ingress-nginx/controller-v1.12.1/deploy/static/provider/cloud/deploy.yaml]
configMapGenerator: [{name: ingress-nginx-controller, namespace: ingress-nginx, behavior: merge, literals: [use-forwarded-headers=true]}]`,
			[]string{"version 1.12.1", "is remote", "use-forwarded-headers"},
		},
		"a folder that deploys itself": {
			readySite + selfDeploying, []string{"site/kustomization.yaml: it cannot be built: no resource matches", "--accept "},
		},
		"a release with a disabled Ingress": {
			readySite + helmRelease("a", "a", "values: {ingress: {enabled: true}}") + helmRelease("b", "b", "values: {ingress: {enabled: false}}"),
			[]string{"the values of 1 of them enable routes", "HelmRelease default/a  a.yaml:1", "--accept "},
		},
	} {
		t.Run(name, func(t *testing.T) {
			result := migrateRepository(t, c.archive)
			got := string(result.Page().Text()) + string(result.Config)
			for _, want := range c.want {
				if !strings.Contains(got, want) {
					t.Errorf("%q is missing from:\n%s", want, got)
				}
			}
		})
	}
}

// namespace is the default for objects that have none.
func addFile(in *Input, name string, content []byte, namespace string) {
	files := &gitops.Files{Namespace: namespace}
	files.Add(name, content)
	in.AddReleases(in.AddFiles(files))
}
