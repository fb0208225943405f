package diff

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/api/admin"
	"headgate/api/diffreport"
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/plan"
	"headgate/gateway/snapshot"
	"headgate/sync/assemble"
	"headgate/sync/assemble/routing"
	"headgate/sync/nginx/defaultcert"
	"headgate/sync/source/manifests"
)

var now = time.Date(2026, 11, 29, 6, 0, 0, 0, time.UTC)

// fakeDaemon is a Daemon that has applied a folder of manifests. Its responses go through the real HTTP handler and JSON encoding.
type fakeDaemon struct {
	t               *testing.T
	state           DaemonState
	checkRegexesErr error
}

func (d *fakeDaemon) Object(_ context.Context, pointer string) ([]byte, error) {
	return d.get("/v1/applied?pointer=" + url.QueryEscape(pointer)), nil
}

func (d *fakeDaemon) CheckRegexes(_ context.Context, patterns []string) (map[string]string, error) {
	regexErrors := map[string]string{}
	for _, p := range patterns {
		regexErrors[p] = ""
		if strings.Contains(p, "(") && !strings.Contains(p, ")") {
			regexErrors[p] = "missing )"
		}
	}
	return regexErrors, d.checkRegexesErr
}

func (d *fakeDaemon) get(path string) []byte {
	d.t.Helper()
	w := httptest.NewRecorder()
	Handler(func(context.Context) (DaemonState, error) { return d.state, nil }).ServeHTTP(w, httptest.NewRequest("GET", path, nil))
	return w.Body.Bytes()
}

func (d *fakeDaemon) fetchApplied() Applied {
	d.t.Helper()
	var a Applied
	if err := json.Unmarshal(d.get("/v1/applied"), &a); err != nil {
		d.t.Fatal(err)
	}
	return a
}

func newFakeDaemon(t *testing.T, folder string) *fakeDaemon {
	t.Helper()
	c := config.Default()
	c.StateDir, c.RuntimeDir = t.TempDir(), "/run/headgate"
	options := routing.BuildOptions(c)
	options.ProfileName = nginxconf.ProfileName
	s, err := manifests.Read(manifests.Config{Folders: []string{folder}}, now)
	if err != nil {
		t.Fatal(err)
	}
	return serving(t, c, options, compose.New(options), s)
}

// serving returns a daemon whose builder has just built s.
func serving(t *testing.T, c config.Config, options compose.Options, builder *compose.Builder, s *snapshot.Snapshot) *fakeDaemon {
	t.Helper()
	result := builder.Build(s, now)
	layout := assemble.Layout(c, assemble.PathsOf(c), assemble.Machine{
		LuaDir: "/lua", LuaBuild: "abc", Certificate: defaultcert.Files{Certificate: "/c", Key: "/k"},
	})
	conf, err := nginxconf.Render(result.Model, layout)
	if err != nil {
		t.Fatal(err)
	}
	conf.Text = nil // the daemon reports only the metadata of nginx.conf
	state := luastate.NewEncoder().Encode(result.Model)
	applied := Applied{
		Version: "v1", Revision: 7, Known: true, Config: conf, LuaBuild: "abc", Schema: luastate.Schema, StateBytes: 32 << 20,
		Pointers: map[string]string{}, BodySizesByHash: map[string]int{}, Options: Options{Options: options}, Layout: layout,
		StateDir: c.StateDir, LastGoodFile: filepath.Join(c.StateDir, "last-good.json"), Objects: s, BuilderState: new(builder.PersistentState()),
	}
	for _, o := range state.Objects() {
		applied.Pointers[o.Key] = o.Hash
		applied.BodySizesByHash[o.Hash] = len(o.Body)
	}
	for _, p := range result.Problems {
		applied.Problems = append(applied.Problems, assemble.Problem(p))
	}
	return &fakeDaemon{t: t, state: DaemonState{Summary: applied, State: state}}
}

// shopManifests are the manifests that the daemon starts with. The path /gone points to a missing Service, so that there is one
// problem from the start.
const shopManifests = `
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: shop, annotations: {kubernetes.io/ingress.class: headgate}}
spec:
  rules:
  - host: shop.test
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
      - {path: /gone, pathType: Exact, backend: {service: {name: nobody, port: {number: 80}}}}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-1, namespace: shop, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: "", port: 8080}]
endpoints: [{addresses: [192.0.2.10]}]
`

func editShop(from, to string) string { return strings.Replace(shopManifests, from, to, 1) }

func shopWithIngressAnnotation(annotation string) string {
	return editShop(
		"annotations: {kubernetes.io/ingress.class: headgate}",
		"annotations: {kubernetes.io/ingress.class: headgate, nginx.ingress.kubernetes.io/"+annotation+"}")
}

func shopWithServiceAnnotation(annotation string) string {
	return editShop(
		"kind: Service\nmetadata: {name: web, namespace: shop}",
		"kind: Service\nmetadata: {name: web, namespace: shop, annotations: {"+annotation+"}}")
}

func writeManifests(t *testing.T, text string) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "site.yaml"), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}

func compareManifests(t *testing.T, d *fakeDaemon, text string) diffreport.Report {
	t.Helper()
	report, err := Compare(t.Context(), d.fetchApplied(), []string{writeManifests(t, text)}, d, now)
	if err != nil {
		t.Fatal(err)
	}
	return report
}

// formatReport renders the changes and problems of a report as text, so that a test can match several lines with one string.
func formatReport(r diffreport.Report) string {
	var lines []string
	signs := map[diffreport.Action]string{diffreport.Add: "+ ", diffreport.Edit: "~ ", diffreport.Remove: "- "}
	for _, c := range r.Pushes {
		head := signs[c.Action] + c.Kind + " " + c.Name
		lines = append(lines, strings.Join(append([]string{head}, c.Details...), "\n    "))
	}
	for _, p := range r.Problems.New {
		lines = append(lines, "new "+p.Line())
	}
	for _, p := range r.Problems.Gone {
		lines = append(lines, "gone "+p.Line())
	}
	return strings.Join(lines, "\n") + "\n"
}

// TestUnchangedManifestsGiveEmptyReport also shows that the build inputs survive JSON encoding, because a lost input would cause a
// difference.
func TestUnchangedManifestsGiveEmptyReport(t *testing.T) {
	report := compareManifests(t, newFakeDaemon(t, writeManifests(t, shopManifests)), shopManifests)
	if !report.Empty() || len(report.Notes) > 0 {
		t.Errorf("want no changes and no notes, got %+v", report)
	}
	if report.Revision != 7 {
		t.Errorf("got revision %d, want the daemon's revision 7", report.Revision)
	}
}

func TestReportDescribesEdits(t *testing.T) {
	for name, c := range map[string]struct {
		editedManifests string
		want            string
	}{
		"peer": {
			editShop("192.0.2.10", "192.0.2.11"),
			"~ upstream shop/web/80\n    + endpoint 192.0.2.11:8080\n    - endpoint 192.0.2.10:8080\n",
		},
		"path": {
			editShop("path: /gone", "path: /away"),
			"~ host shop.test\n    + path exact /away: backend none (503), service nobody port 80, from Ingress shop/web\n" +
				"    - path exact /gone: backend none (503), service nobody port 80, from Ingress shop/web\n",
		},
		"host": {
			editShop("host: shop.test", "host: store.test"),
			"- host shop.test\n    - path exact /gone: backend none (503), service nobody port 80, from Ingress shop/web\n" +
				"    - path prefix /: backend shop/web/80, from Ingress shop/web\n" +
				"+ host store.test\n    + path exact /gone: backend none (503), service nobody port 80, from Ingress shop/web\n" +
				"    + path prefix /: backend shop/web/80, from Ingress shop/web\n",
		},
		"catch-all": { // The rule loses its host.
			editShop("- host: shop.test\n    http:", "- http:"),
			"+ host * (all other hostnames)\n",
		},
		"clients": {
			shopWithIngressAnnotation(`allowlist-source-range: "10.0.0.0/8"`),
			"~ host shop.test\n    ~ path prefix /: allowlist-source-range (none) -> 10.0.0.0/8\n",
		},
		"problem gone": {
			editShop("name: nobody", "name: web"),
			"gone error Ingress shop/web (site.yaml:2) spec.rules[0].http.paths[1].backend.service.name: BackendNotFound",
		},
		"new problem": {
			shopWithIngressAnnotation(`use-regex: "perhaps"`),
			"new error Ingress shop/web",
		},
		"not YAML": {
			"kind: [",
			"new error site.yaml:1: ",
		},
	} {
		t.Run(name, func(t *testing.T) {
			report := compareManifests(t, newFakeDaemon(t, writeManifests(t, shopManifests)), c.editedManifests)
			if got := formatReport(report); !strings.Contains(got, c.want) {
				t.Errorf("want\n%s\ngot\n%s", c.want, got)
			}
			if report.Empty() {
				t.Error("the report must not count as empty")
			}
			if len(report.Reloads) > 0 {
				t.Errorf("want no reload, got %+v", report.Reloads)
			}
		})
	}
}

// TestReportUsesAnnotationNames checks that the report shows a new annotation with the name and value that the user wrote. The
// headgate.io annotations are added to the Service, and the others to the Ingress.
func TestReportUsesAnnotationNames(t *testing.T) {
	for annotation, want := range map[string]string{
		`enable-access-log: "false"`:                 "    ~ path prefix /: enable-access-log true -> false\n",
		`upstream-vhost: shop.internal`:              "    ~ path prefix /: upstream-vhost (none) -> shop.internal\n",
		`proxy-buffering: "on"`:                      "    ~ path prefix /: proxy-buffering off -> on\n",
		`proxy-body-size: 8m`:                        "    ~ path prefix /: proxy-body-size 1m -> 8m\n",
		`proxy-read-timeout: "90"`:                   "    ~ path prefix /: proxy-read-timeout 60s -> 90s\n",
		`proxy-next-upstream: error http_502`:        "    ~ path prefix /: proxy-next-upstream error timeout -> error http_502\n",
		`denylist-source-range: 192.0.2.7`:           "    ~ path prefix /: denylist-source-range (none) -> 192.0.2.7\n",
		`rewrite-target: "https://shop.example/new"`: "rewrite-target https://shop.example/new, from Ingress shop/web\n",
		// Custom balancing settings give the route an upstream of its own, so the report lists its endpoint as added too.
		`affinity: cookie`:                           "    + affinity: cookie\n    + endpoint 192.0.2.10:8080\n",
		`load-balance: ewma`:                         "    + load-balance: ewma\n    + endpoint 192.0.2.10:8080\n",
		`upstream-hash-by: $request_uri$http_x_user`: "    + upstream-hash-by: $request_uri$http_x_user\n",
		`headgate.io/eject: "off"`:                   "~ upstream shop/web/80\n    ~ headgate.io/eject: on -> off\n",
		`headgate.io/max-requests-per-peer: "9"`:     "~ upstream shop/web/80\n    + headgate.io/max-requests-per-peer: 9\n",
	} {
		text := shopWithIngressAnnotation(annotation)
		if strings.HasPrefix(annotation, "headgate.io/") {
			text = shopWithServiceAnnotation(annotation)
		}
		daemon := newFakeDaemon(t, writeManifests(t, shopManifests))
		got := formatReport(compareManifests(t, daemon, text))
		if !strings.Contains(got, want) {
			t.Errorf("%s: want\n%s\ngot\n%s", annotation, want, got)
		}
	}
}

// Compare predicts a reload if the running nginx differs from the one that the next build needs. The manifests stay the same here, so each
// case creates that difference by editing the daemon's summary.
func TestReloadReasons(t *testing.T) {
	for reason, c := range map[plan.Reason]struct {
		change func(*fakeDaemon)
		detail string // how the reported detail must start
	}{
		plan.FirstStart: {func(d *fakeDaemon) { d.state.Summary.Config = nginxconf.Config{} }, ""},
		plan.LuaVersion: {func(d *fakeDaemon) { d.state.Summary.LuaBuild = "old" }, ""},
		plan.NewProfile: {func(d *fakeDaemon) {
			p := model.Profile{Buffering: true}
			d.state.Summary.Layout.KeepProfiles = []model.Profile{p}
		}, nginxconf.ProfileName(model.Profile{Buffering: true})},
		plan.Listener: {func(d *fakeDaemon) {
			d.state.Summary.Options.Listeners = append(d.state.Summary.Options.Listeners,
				model.Listener{Address: netip.MustParseAddrPort("127.0.0.1:81"), Scheme: model.HTTP})
		}, "+ http 127.0.0.1:81"},
		plan.Resize: {func(d *fakeDaemon) {
			d.state.Summary.BodySizesByHash["a hash"] = 64 << 20 // an object that is larger than the 32 MiB of shared memory
		}, "32 MiB to "},
	} {
		d := newFakeDaemon(t, writeManifests(t, shopManifests))
		c.change(d)
		report := compareManifests(t, d, shopManifests)
		if len(report.Reloads) != 1 {
			t.Errorf("%s: want one reload, got %+v", reason, report.Reloads)
			continue
		}
		got := report.Reloads[0]
		if got.Reason != reason || !strings.HasPrefix(got.Detail, c.detail) {
			t.Errorf("got %+v, want the reason %s with the detail %q", got, reason, c.detail)
		}
	}
}

func TestNotes(t *testing.T) {
	d := newFakeDaemon(t, writeManifests(t, shopManifests))
	d.state.Summary.Known = false // the daemon does not know yet which state nginx holds
	d.checkRegexesErr = errors.New("away")
	// Turn the path /gone into a regular expression, and its missing Service into an ExternalName.
	text := shopWithIngressAnnotation(`use-regex: "true"`)
	text = strings.Replace(text, "path: /gone, pathType: Exact", "path: '/go.*', pathType: ImplementationSpecific", 1) + `
---
apiVersion: v1
kind: Service
metadata: {name: nobody, namespace: shop}
spec: {type: ExternalName, externalName: api.example.com, ports: [{port: 80}]}
`
	report := compareManifests(t, d, text)
	got := strings.Join(report.Notes, "\n")
	for _, want := range []string{
		"the daemon has not applied anything yet", "regular expressions could not be validated, and are assumed to be valid: away",
		"the external name api.example.com is not resolved",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is not noted:\n%s", want, got)
		}
	}
	// Once the daemon has resolved the name, its note disappears.
	d.state.Summary.Resolutions = []*snapshot.Resolution{{Name: "api.example.com", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.80")}}}
	report = compareManifests(t, d, text)
	if strings.Contains(strings.Join(report.Notes, "\n"), "api.example.com") {
		t.Errorf("want no note about the resolved name, got %q", report.Notes)
	}
}

func TestObjectChangedDuringComparison(t *testing.T) {
	d := newFakeDaemon(t, writeManifests(t, shopManifests))
	a := d.fetchApplied()
	d.state.State = luastate.State{} // simulates a rebuild after the applied state was fetched
	edited := writeManifests(t, editShop("192.0.2.10", "192.0.2.11"))
	report, err := Compare(t.Context(), a, []string{edited}, d, now)
	if err != nil {
		t.Fatal(err)
	}
	if len(report.Pushes) != 1 {
		t.Fatalf("want one change, got %+v", report.Pushes)
	}
	if change := report.Pushes[0]; change.Action != diffreport.Edit || len(change.Details) > 0 {
		t.Errorf("want an edit without details, got %+v", change)
	}
}

func TestManyChanges(t *testing.T) {
	d := newFakeDaemon(t, writeManifests(t, shopManifests))
	// The daemon has these hosts and the manifests do not, so each is reported as removed.
	for i := range 2 * maxFetchedObjects {
		d.state.Summary.Pointers[fmt.Sprintf("host/%d.test", i)] = "a hash"
	}
	report := compareManifests(t, d, shopManifests)
	if len(report.Pushes) != 2*maxFetchedObjects {
		t.Errorf("got %d changes, want %d", len(report.Pushes), 2*maxFetchedObjects)
	}
	if len(report.Notes) != 1 || !strings.Contains(report.Notes[0], "only 500 objects") {
		t.Errorf("want one note about the limit, got %q", report.Notes)
	}
}

func TestMissingFolderIsAnError(t *testing.T) {
	d := newFakeDaemon(t, writeManifests(t, shopManifests))
	_, err := Compare(t.Context(), d.fetchApplied(), []string{filepath.Join(t.TempDir(), "absent")}, d, now)
	if err == nil || !strings.Contains(err.Error(), "absent") {
		t.Errorf("want an error that names the folder, got %v", err)
	}
}

func TestHandlerReturns503WithoutState(t *testing.T) {
	w := httptest.NewRecorder()
	Handler(func(context.Context) (DaemonState, error) {
		return DaemonState{}, errors.New("busy")
	}).ServeHTTP(w, httptest.NewRequest("GET", "/v1/applied", nil))
	if w.Code != 503 || !strings.Contains(w.Body.String(), "busy") {
		t.Errorf("want 503 with the error, got %d %s", w.Code, w.Body)
	}
}

// TestHandlerNeverSendsPrivateKeys checks that no response contains a certificate's private key, even if the certificate object is
// malformed (cert/shop/odd). "c2VjcmV0" is "secret" in base64.
func TestHandlerNeverSendsPrivateKeys(t *testing.T) {
	d := newFakeDaemon(t, writeManifests(t, shopManifests))
	const key = "-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----\n"
	body, err := json.Marshal(map[string]string{"chain": "", "key": key})
	if err != nil {
		t.Fatal(err)
	}
	objects := append(d.state.State.Objects(), &luastate.Object{Key: "cert/shop/tls", Hash: luastate.Hash(body), Body: body},
		&luastate.Object{Key: "cert/shop/odd", Hash: "x", Body: []byte(`"` + "c2VjcmV0" + `"`)})
	slices.SortStableFunc(objects, func(a, b *luastate.Object) int { return strings.Compare(a.Key, b.Key) })
	d.state.State = luastate.NewState(objects...)
	for _, path := range []string{
		"/v1/applied", "/v1/applied?pointer=cert/shop/tls", "/v1/applied?pointer=cert/shop/odd", "/v1/applied?pointer=none",
	} {
		if text := string(d.get(path)); strings.Contains(text, "c2VjcmV0") || strings.Contains(text, "PRIVATE KEY") {
			t.Errorf("%s reveals a private key: %s", path, text)
		}
	}
}

func TestProblemKeyIgnoresFileOfNamedObject(t *testing.T) {
	p := admin.Problem{Kind: "Ingress", Namespace: "a", Name: "b", Origin: "a.yaml:1", Reason: "X", Message: "m"}
	q := p
	q.Origin = "b.yaml:9"
	if problemKey(p) != problemKey(q) {
		t.Error("moving an object to another file changed the key of its problem")
	}
	p.Name, q.Name = "", ""
	if problemKey(p) == problemKey(q) {
		t.Error("problems without an object name must be distinguished by file and line")
	}
}

func FuzzDescribe(f *testing.F) {
	f.Add("host/a",
		`{"host/a":{"hash":"h","body":{"exact":{"/a":1},"prefix":{"":9},"regex":[["^/x",1],[1]],"routes":[{"backends":["u"],"weights":[1]}]}}}`)
	f.Add("upstream/a", `{"upstream/a":{"hash":"h","body":{"peers":["1"],"weights":[3,4],"draining":["2"]}}}`)
	f.Add("cert/a", `{"cert/a":{"hash":"h","body":{"chain":"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----","key":"sha256:1"}}}`)
	f.Add("setting/a", `{"setting/a":{"hash":"h","body":{"x":"y\u001b[31m"}}}`)
	f.Add("sni/a", `{"sni/a":null}`)
	f.Fuzz(func(t *testing.T, pointer, text string) {
		parts := parseObject([]byte(text), pointer).parts(pointer, luastate.References{})
		for _, line := range append(diffParts(nil, parts), diffParts(parts, nil)...) {
			if strings.ContainsAny(line, "\n\x1b\x00") {
				t.Errorf("the line %q has a control character", line)
			}
		}
		// diffParts is meant for objects that have changed. If it finds no difference, it returns the fallback line unknownFields. So that line
		// must be the only result of comparing an object with itself.
		if lines := diffParts(parts, parts); len(parts) > 0 && !slices.Equal(lines, []string{unknownFields}) {
			t.Errorf("an object differs from itself: %q", lines)
		}
	})
}
