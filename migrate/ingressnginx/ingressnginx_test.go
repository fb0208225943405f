package ingressnginx

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/rogpeppe/go-internal/txtar"

	"headgate/config"
	"headgate/migrate/report"
	"headgate/migrate/settings"
)

var update = flag.Bool("update", false, "rewrite the expected parts of testdata")

func testOptions() Options {
	return Options{Now: time.Date(2026, 6, 1, 0, 0, 0, 0, time.UTC), CompatibilityNote: func(name string) (string, bool) {
		return map[string]string{"limit-rps": "Counted for each edge host."}[name], true
	}}
}

// The comment at the top of an archive may hold command-line options, one per line.
func TestGoldens(t *testing.T) {
	names, err := filepath.Glob("testdata/*.txtar")
	if err != nil || len(names) == 0 {
		t.Fatalf("no cases: %v", err)
	}
	for _, name := range names {
		t.Run(filepath.Base(name), func(t *testing.T) {
			archive, err := txtar.ParseFile(name)
			if err != nil {
				t.Fatal(err)
			}
			// Compare whole archives: remove the files under want/, append the actual output in their place, and expect the original text.
			want := string(txtar.Format(archive))
			archive.Files = slices.DeleteFunc(archive.Files, func(f txtar.File) bool { return strings.HasPrefix(f.Name, "want/") })
			result := migrateArchive(t, archive)
			loadGeneratedConfig(t, result) // called only to validate the configuration
			assertNoSecrets(t, result)
			archive.Files = append(archive.Files, txtar.File{Name: "want/headgate.yaml", Data: result.Config},
				txtar.File{Name: "want/report.txt", Data: result.Page().Text()})
			if *update {
				if err := os.WriteFile(name, txtar.Format(archive), 0o600); err != nil {
					t.Fatal(err)
				}
			} else if diff := cmp.Diff(want, string(txtar.Format(archive))); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
		})
	}
}

func migrateArchive(t *testing.T, archive *txtar.Archive) *Report {
	t.Helper()
	opts := testOptions()
	in := NewInput()
	namespace := "default"
	for line := range strings.Lines(string(archive.Comment)) {
		switch name, value, _ := strings.Cut(strings.TrimSpace(line), " "); name {
		case "--controller":
			opts.Controller = value
		case "--class-address":
			opts.ClassAddresses = append(opts.ClassAddresses, value)
		case "--set":
			opts.Overrides = append(opts.Overrides, value)
		case "--namespace":
			namespace = value
		}
	}
	for _, f := range archive.Files {
		addFile(in, f.Name, f.Data, namespace)
	}
	result, err := Migrate(in, opts)
	if err != nil {
		t.Fatal(err)
	}
	return result
}

func loadGeneratedConfig(t *testing.T, r *Report) config.Config {
	t.Helper()
	file := filepath.Join(t.TempDir(), "headgate.yaml")
	if err := os.WriteFile(file, r.Config, 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := config.Load(file, nil, config.SourceRequired)
	if err != nil {
		t.Fatalf("%v\n%s", err, r.Config)
	}
	return c
}

// assertNoSecrets checks that no output contains "hunter2", in plain text or base64. The test inputs use this word for every secret.
func assertNoSecrets(t *testing.T, r *Report) {
	t.Helper()
	page, err := r.Page().HTML()
	if err != nil {
		t.Fatal(err)
	}
	data, err := json.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	for _, output := range [][]byte{r.Config, r.RBACYAML, r.Page().Text(), page, data} {
		for line := range strings.Lines(string(output)) {
			if strings.Contains(line, "hunter2") || strings.Contains(line, "aHVudGVyMg") {
				t.Errorf("a secret is shown: %.400s", line)
				break
			}
		}
	}
}

func deployment(name, containerFields string) string {
	return "---\n{apiVersion: apps/v1, kind: Deployment, metadata: {namespace: edge, name: " + name +
		"}, spec: {template: {spec: {containers: [{name: c, " + containerFields + "}]}}}}\n"
}

const defaultArgs = "args: [/nginx-ingress-controller]"

func inputOf(text string) *Input {
	in := NewInput()
	addFile(in, "in.yaml", []byte(text), "default")
	return in
}

// As in Kubernetes, $(NAME) expands an environment variable, $$ escapes the dollar sign, and an unknown variable stays as it is.
func TestControllerFlagsAreParsed(t *testing.T) {
	// The Deployment is in the namespace "edge", so NS is "edge" and MAP is "edge/settings".
	const env = "env: [{name: NS, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}, {name: MAP, value: $(NS)/settings}], "
	for fields, want := range map[string]string{
		`args: [/nginx-ingress-controller, --configmap=$(NS)/settings]`:                                  "edge/settings",
		`command: [/nginx-ingress-controller], args: [--profiling, --configmap, $(MAP)]`:                 "edge/settings",
		`command: [/usr/bin/dumb-init, --, /nginx-ingress-controller, --configmap=a/b, --configmap=c/d]`: "c/d",
		`command: [sh, -c, 'exec /nginx-ingress-controller -v 2 --configmap="${NS}/settings"']`:          "edge/settings",
		`image: "mirror.test/ingress-nginx/controller:v1.15.1", args: [--configmap=$(MAP)]`:              "edge/settings",
		`args: [/nginx-ingress-controller, --configmap=$$(NS)/$(OTHER)]`:                                 "$(NS)/$(OTHER)",
	} {
		controllers, err := inputOf(deployment("a", env+fields)).selectControllers("")
		if err != nil || controllers[0].flag("configmap") != want {
			t.Errorf("%s: got %+v and %v, want %s", fields, controllers, err, want)
		}
	}
}

func TestChoosingAController(t *testing.T) {
	// These Deployments only resemble ingress-nginx: F5's controller, and a program that has the controller's name in an argument.
	unrelatedDeployments := deployment("f5", "image: nginx/nginx-ingress, args: [-nginx-configmaps=a/b]") +
		deployment("dns", "args: [--service, edge/nginx-ingress-controller]")
	twoControllers := deployment("a", defaultArgs) + deployment("b", defaultArgs)
	for _, c := range []struct{ manifests, controller, wantErr string }{
		{unrelatedDeployments, "", "found no Deployment or DaemonSet"},
		{"kind: [", "", "in.yaml:1: this is not YAML"},
		// Both controllers have the same class, so they cannot move together. The error suggests how to choose one.
		{twoControllers, "", "--controller deployment/edge/b"},
		{twoControllers, "edge/c", `there is no controller "edge/c"`},
		{twoControllers, "daemonset/edge/a", "there is no controller"}, // edge/a is a Deployment
	} {
		_, err := Migrate(inputOf(c.manifests), Options{Controller: c.controller})
		if err == nil || !strings.Contains(err.Error(), c.wantErr) {
			t.Errorf("got %v, want %s", err, c.wantErr)
		}
	}
	for _, name := range []string{"edge/b", "Deployment/edge/b"} {
		if c, err := inputOf(unrelatedDeployments + twoControllers).selectControllers(name); err != nil || c[0].Name != "b" {
			t.Errorf("%s: got %v and %v", name, c, err)
		}
	}
}

// Two different manifests of one object must be reported, because the first may be only a patch. If a patch were mistaken for the
// whole controller, its ConfigMap and thus its global authentication would be lost. An identical copy is harmless.
func TestConflictingManifestsNeedUserDecision(t *testing.T) {
	type inputFile struct{ name, content string }
	base := inputFile{"base/controller.yaml", deployment("a", defaultArgs)}
	for want, files := range map[string][]inputFile{
		"": {base, {"copy.yaml", base.content}},
		"base/controller.yaml:2: Deployment edge/a is also in patch.yaml:2": {
			{"patch.yaml", deployment("a", "image: ingress-nginx/controller")}, base,
		},
	} {
		in := NewInput()
		for _, file := range files {
			addFile(in, file.name, []byte(file.content), "default")
		}
		r, err := Migrate(in, testOptions())
		if err != nil {
			t.Fatal(err)
		}
		wantFindings := 1
		if want == "" {
			wantFindings = 0
		}
		if report.CountActionable(r.Findings) != wantFindings || !strings.Contains(string(r.Page().Text()), want) {
			t.Errorf("want %q:\n%s", want, r.Page().Text())
		}
	}
}

// ingress-nginx ignores an Ingress that has an annotation whose risk is above the setting annotations-risk-level. headgate serves such an
// Ingress, so the report must list the difference.
//
// A snippet has the risk Critical, and server-alias has High. By default, version 1.11 allows Critical, and version 1.15 only High.
func TestAnIngressAboveTheRiskLevelIsDifferent(t *testing.T) {
	for _, c := range []struct {
		version, settings, annotation string
		ignored                       bool // ingress-nginx ignores the Ingress
	}{
		{"1.15.1", "", `configuration-snippet: "more_set_headers 'A: b';"`, true},
		{"1.11.5", "", `configuration-snippet: "more_set_headers 'A: b';"`, false},
		{"1.15.1", "annotations-risk-level: critical", `configuration-snippet: "more_set_headers 'A: b';"`, false},
		{"1.15.1", "", "server-alias: b.test", false},
		{"1.11.5", "annotations-risk-level: Medium", "server-alias: b.test", true},
	} {
		controllerManifest := deployment("a", `image: "ingress-nginx/controller:v`+c.version+`", args: [--configmap=edge/settings]`)
		configMapAndIngress := fmt.Sprintf(`---
{apiVersion: v1, kind: ConfigMap, metadata: {namespace: edge, name: settings}, data: {allow-snippet-annotations: "true", %s}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: a, annotations: {nginx.ingress.kubernetes.io/%s}},
    spec: {ingressClassName: nginx,
  rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}`,
			c.settings, c.annotation)
		r, err := Migrate(inputOf(controllerManifest+configMapAndIngress), testOptions())
		if err != nil {
			t.Fatal(err)
		}
		text := string(r.Page().Text())
		if reported := strings.Contains(text, "ignores the whole Ingress"); reported != c.ignored {
			t.Errorf("%+v: the report says that ingress-nginx ignores the Ingress: %t\n%s", c, reported, text)
		}
		if differs := r.Summary.Alike == 0; differs != c.ignored {
			t.Errorf("%+v: the summary counts the Ingress as different: %t\n%s", c, differs, text)
		}
	}
}

func TestSetOptionOverridesKeysAndRejectsInvalidValues(t *testing.T) {
	opts := testOptions()
	// Pass each setting as --set, and also apply it to the default configuration, which gives the expected result.
	want := config.Default()
	for key, value := range map[string]string{
		"manifests": "/srv/a, /srv/b", "ingressClass": "123", "listeners.http": "[::1]:8080", "trustedProxies": "10.0.0.0/8",
		"reservedPorts": "22,9100",
		"maxBodySize":   "0", "upstreams.readTimeout": "5m", "status.enabled": "true", "vip.priority": "150", "metrics.listen": "",
	} {
		opts.Overrides = append(opts.Overrides, key+"="+value)
		if err := want.Set(key, settings.SplitList(value)...); err != nil {
			t.Fatal(err)
		}
	}
	r, err := Migrate(inputOf(deployment("a", defaultArgs)), opts)
	if err != nil {
		t.Fatal(err)
	}
	// The migration turns these two settings on by itself.
	want.TakeOverIngressNginx = true
	want.Compat.IngressNginx.SameEndpoints = true
	if changed := want.Changes(loadGeneratedConfig(t, r)); len(changed) > 0 {
		t.Errorf("these keys are not as set: %v\n%s", changed, r.Config)
	}
	// vip.groups is a list of objects, so the error tells the user to write it into headgate.yaml afterwards.
	for set, want := range map[string]string{
		"vip": "write key=value", "vip.adresses=x": "unknown key", "vip.groups=x": "afterwards", "vip.priority=high": "not a number",
		"vip.priority=999": "out of range",
	} {
		opts := testOptions()
		opts.Overrides = []string{set}
		if _, err := Migrate(inputOf(deployment("a", defaultArgs)), opts); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %s", set, err, want)
		}
	}
}

// The input has the secret "hunter2" (base64: aHVudGVyMg==) in flags, Secrets, ConfigMaps and annotations. Many of these values are
// invalid, so that the report has a reason to quote them.
func TestSecretsAreNeverShown(t *testing.T) {
	text := deployment("a", `args: [/nginx-ingress-controller, --configmap=edge/settings, --maxmind-license-key=hunter2,
	    "--maxmind-mirror hunter2",
  --apiserver-host, "https://u:hunter2@api.test", --token, hunter2, --default-ssl-certificate=edge/tls]`) + `---
{apiVersion: v1, kind: Secret, metadata: {namespace: edge, name: tls}, type: kubernetes.io/tls,
    data: {tls.crt: aHVudGVyMg==, tls.key: aHVudGVyMg==}}
---
{apiVersion: v1, kind: Secret, metadata: {name: users}, stringData: {auth: "admin hunter2"}}
---
{apiVersion: v1, kind: Secret, metadata: {name: mistyped}, data: {auth: hunter2}, hunter2: x}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {namespace: edge, name: headers}, data: {X-Token: "hunter2\n"}}
---
apiVersion: v1
kind: ConfigMap
metadata: {namespace: edge, name: settings}
data:
  global-auth-url: "ftp://u:hunter2@auth.test/?key=hunter2"
  global-auth-snippet: proxy_set_header X-Token hunter2; lua hunter2;
  ssl-session-ticket-key: hunter2
  main-snippet: env TOKEN=hunter2;
  proxy-set-headers: edge/headers
`
	const ingressTemplate = "---\n{apiVersion: networking.k8s.io/v1, kind: Ingress, " +
		"metadata: {name: %[1]s, annotations: {nginx.ingress.kubernetes.io/%[2]s}}, " +
		"spec: {ingressClassName: nginx, rules: [{host: %[1]s.test, " +
		"http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}\n"
	for i, annotations := range []string{
		`auth-type: basic, nginx.ingress.kubernetes.io/auth-secret: users`, `auth-url: "http://u:hunter2@auth.test/?key=hunter2"`,
		`auth-url: "htp://u:hunter2@auth.test/ ?key=hunter2"`,
		`configuration-snippet: 'proxy_set_header Authorization "Basic hunter2"; set_by_lua $a "hunter2";'`,
		`configuration-snippet: 'if ($http_token != "hunter2") { return 403; } proxy_pass http://u:hunter2@other.test;'`,
		`mirror-target: "gopher://u:hunter2@mirror.test"`, `permanent-redirect: "hunter2:hunter2@x?key=hunter2"`,
	} {
		name := string(rune('a' + i))
		text += fmt.Sprintf(ingressTemplate, name, annotations)
	}
	r, err := Migrate(inputOf(text), testOptions())
	if err != nil {
		t.Fatal(err)
	}
	if len(r.Ingresses) != 7 || r.Summary.NotServed == 0 {
		t.Errorf("the input does not have the intended problems:\n%s", r.Page().Text())
	}
	assertNoSecrets(t, r)
}

func TestInputCannotWriteMarkupOrControlTheTerminal(t *testing.T) {
	// The file name, a flag and a hostname contain HTML. In YAML, "\e[2J" is the escape sequence that clears a terminal.
	in := NewInput()
	addFile(in, "<img src=x>.yaml", []byte(deployment("a", `args: [/nginx-ingress-controller, "--<script>\e[2J"]`)+
		`---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: a},
    spec: {ingressClassName: nginx, rules: [{host: "<script>"}]}}`), "default")
	r, err := Migrate(in, testOptions())
	if err != nil {
		t.Fatal(err)
	}
	page, err := r.Page().HTML()
	if err != nil || !strings.Contains(string(page), "&lt;script&gt;") {
		t.Fatalf("%v\n%s", err, page)
	}
	for _, markup := range []string{"<script", "<img", "<link", "url(", `href="http`} {
		if strings.Contains(string(page), markup) {
			t.Errorf("the page has %s", markup)
		}
	}
	if strings.Contains(string(r.Page().Text()), "\x1b") {
		t.Error("the text has an escape sequence")
	}
}

// The migration turns the allowed source ranges of the controller's Service into their complement, the blocked networks in block.cidrs. A
// dual-stack load balancer can be open for IPv4, and restrict IPv6. For example, if it allows only 8000::/1, then ::/1 must be blocked.
// With Cilium's policy "deny", the ranges themselves are blocked.
func TestSourceRangesBecomeBlockedNetworks(t *testing.T) {
	for _, c := range []struct{ policy, ranges, wantBlocked string }{
		{"allow", `[0.0.0.0/0]`, "[]"},
		{"allow", `[0.0.0.0/0, "::/0"]`, "[]"},
		{"allow", `[0.0.0.0/0, "8000::/1"]`, "[::/1]"},
		{"deny", `[198.51.100.0/24]`, "[198.51.100.0/24]"},
		{"deny", `[0.0.0.0/0]`, "[0.0.0.0/0]"},
		{"deny", `[]`, "[]"},
		{"unknown", `[0.0.0.0/0, "8000::/1"]`, "[0.0.0.0/0 ::/0]"},
	} {
		result := migrateBehindLoadBalancer(t, "service.cilium.io/src-ranges-policy: "+c.policy, c.ranges)
		if got := fmt.Sprint(loadGeneratedConfig(t, result).Block.CIDRs); got != c.wantBlocked {
			t.Errorf("with the source ranges %s %s, block.cidrs is %s, want %s", c.policy, c.ranges, got, c.wantBlocked)
		}
	}
}

func migrateBehindLoadBalancer(t *testing.T, annotation, sourceRanges string) *Report {
	t.Helper()
	controller := `
apiVersion: apps/v1
kind: Deployment
metadata: {name: nginx}
spec: {template: {metadata: {labels: {app: nginx}}, spec: {containers: [{name: controller, args: [/nginx-ingress-controller]}]}}}
---
apiVersion: v1
kind: Service
metadata: {name: nginx, annotations: {` + annotation + `}}
spec: {type: LoadBalancer, selector: {app: nginx}, ports: [{port: 80}], loadBalancerSourceRanges: ` + sourceRanges + "}"
	return migrateArchive(t, &txtar.Archive{Files: []txtar.File{{Name: "controller.yaml", Data: []byte(controller)}}})
}

func TestSubtractNetworksReturnsTheComplement(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	address := func(lastOctet int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, byte(lastOctet)}) }
	for range 100 {
		var allowed []netip.Prefix
		for range random.IntN(4) {
			// a random network within 10.0.0.0/24, with a prefix length from 24 to 32
			allowed = append(allowed, netip.PrefixFrom(address(random.IntN(256)), 24+random.IntN(9)).Masked())
		}
		blocked := subtractNetworks(netip.MustParsePrefix("0.0.0.0/0"), allowed)
		for lastOctet := range 256 {
			containsAddress := func(network netip.Prefix) bool { return network.Contains(address(lastOctet)) }
			if slices.ContainsFunc(allowed, containsAddress) == slices.ContainsFunc(blocked, containsAddress) {
				t.Fatalf("%v is in both or neither of %v and %v", address(lastOctet), allowed, blocked)
			}
		}
	}
}
