package manifests

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Two Ingresses must stay in service through an unknown field, a syntax error and a missing name. Only deleting them removes them.
func TestLastGoodVersionSurvivesInvalidEdits(t *testing.T) {
	env := newTestEnv(t, Config{})
	good := ingress("a", "a.test") + "---\n" + ingress("b", "b.test")
	env.write("f.yaml", good)
	before := env.scan()
	a := before.Ingresses[0]

	env.write("f.yaml", strings.Replace(good, "b.test\n", "b.test\n    hosst: x\n", 1))
	s := env.scan()
	expectSnapshot(t, s, "Ingress default/a a.test @f.yaml:1", "Ingress default/b b.test @f.yaml:18",
		"fault f.yaml:25 Ingress default/b: spec.rules[0].hosst: there is no such field: correct its spelling (capitals count) or remove it; "+
			"its last good version is still served")
	if s.Ingresses[0] != a || s.Ingresses[1] != env.scan().Ingresses[1] {
		t.Error("unchanged objects must keep their pointers")
	}
	// The served object is a copy of the last good version. Its field Draft holds the invalid edit, so that headgate can fail closed if that
	// edit was meant to add access control.
	b := s.Ingresses[1]
	if b.Draft == nil || b.OnlyDraft() {
		t.Fatalf("want the last good version with a draft, got %+v", b.Meta)
	}
	original := before.Ingresses[1]
	if !b.Draft.Metadata().Created.Equal(original.Created) {
		t.Error("the draft must have the creation time of the last good version")
	}
	if original.Draft != nil {
		t.Error("the object in the earlier snapshot was modified")
	}

	env.write("f.yaml", "a: [")
	s = env.scan()
	expectSnapshot(t, s, "Ingress default/a a.test @f.yaml:1", "Ingress default/b b.test @f.yaml:18",
		"fault f.yaml:1: this is not YAML: did not find expected node content; the objects the file last held are still served")

	// The edited document has no name, so it might be b. That is why b stays.
	env.write("f.yaml", strings.Replace(good, "name: b", "nam: b", 1))
	expectSnapshot(t, env.scan(), "Ingress default/a a.test @f.yaml:1", "Ingress default/b b.test @f.yaml:18",
		"fault f.yaml:21 Ingress default/: metadata.nam: there is no such field: correct its spelling (capitals count) or remove it",
		"fault f.yaml:20 Ingress default/: metadata.name: is missing: give the object a name")

	env.write("f.yaml", ingress("a", "a.test"))
	expectSnapshot(t, env.scan(), "Ingress default/a a.test @f.yaml:1")
	if err := os.Remove(filepath.Join(env.folder, "f.yaml")); err != nil {
		t.Fatal(err)
	}
	expectSnapshot(t, env.scan())
}

// Each step starts a new Source on the same state folder, checks that it serves exactly what the previous one did, and then edits the
// file. So a restart must neither lose last good versions nor bring deleted objects back.
func TestLastGoodVersionsSurviveRestarts(t *testing.T) {
	config := Config{Folders: []string{t.TempDir()}, StateDir: t.TempDir(), RescanInterval: time.Hour}
	path := filepath.Join(config.Folders[0], "f.yaml")
	const objectKept = "; its last good version is still served"
	const fileKept = "; the objects the file last held are still served"
	const noField = "there is no such field: correct its spelling (capitals count) or remove it"
	a, b, c := ingress("a", "a.test"), ingress("b", "b.test"), ingress("c", "c.test")
	brokenB := strings.Replace(b, "b.test\n", "b.test\n    hosst: x\n", 1)
	ingressList := "apiVersion: networking.k8s.io/v1\nkind: IngressList\nitems:\n- metadata: {name: l}\n" +
		"  spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}\n"
	var previousSnapshot []string
	for _, step := range []struct {
		content string
		want    []string
	}{
		{a + "---\n" + b, []string{"Ingress default/a a.test @f.yaml:1", "Ingress default/b b.test @f.yaml:18"}},
		{
			a + "---\n" + brokenB,
			[]string{
				"Ingress default/a a.test @f.yaml:1", "Ingress default/b b.test @f.yaml:18",
				"fault f.yaml:25 Ingress default/b: spec.rules[0].hosst: " + noField + objectKept,
			},
		},
		{ // c replaces a, while b stays broken.
			c + "---\n" + brokenB,
			[]string{
				"Ingress default/b b.test @f.yaml:18", "Ingress default/c c.test @f.yaml:1",
				"fault f.yaml:25 Ingress default/b: spec.rules[0].hosst: " + noField + objectKept,
			},
		},
		{
			"a: [", []string{
				"Ingress default/b b.test @f.yaml:18", "Ingress default/c c.test @f.yaml:1",
				"fault f.yaml:1: this is not YAML: did not find expected node content" + fileKept,
			},
		},
		{ingressList, []string{"Ingress default/l - @f.yaml:4"}}, // "-" means no hostname
		{"a: [", []string{"Ingress default/l - @f.yaml:4", "fault f.yaml:1: this is not YAML: did not find expected node content" + fileKept}},
		{"", []string{"Ingress default/l - @f.yaml:4", emptiedFault("f.yaml")}},
		{serviceManifest, []string{"Service default/web @f.yaml:1"}},
	} {
		t.Run("", func(t *testing.T) {
			awaitSnapshot := startSource(t, config)
			awaitSnapshot(previousSnapshot...)
			replaceAtomically(t, path, step.content)
			awaitSnapshot(step.want...)
			previousSnapshot = step.want
		})
	}
}

// One edit deletes the Ingress "deleted", and breaks the kind or apiVersion of the Ingress "edited". Only "edited" may keep its last good
// version.
func TestAnUnknownKindKeepsOnlyTheObjectOfItsName(t *testing.T) {
	for right, wrong := range map[string]string{"k8s.io/v1": "k8s.io/v2", "kind: Ingress": "kind: ingress", "kind: ": "knd: "} {
		env := newTestEnv(t, Config{})
		env.write("f.yaml", ingress("edited", "a.test")+"---\n"+ingress("deleted", "b.test"))
		env.scan()
		env.write("f.yaml", strings.Replace(ingress("edited", "a.test"), right, wrong, 1))
		s := env.scan()
		if len(s.Faults) != 1 {
			t.Errorf("with %q: want one fault, got %v", wrong, s.Faults)
		}
		if len(s.Ingresses) != 1 || s.Ingresses[0].Name != "edited" || s.Ingresses[0].OnlyDraft() {
			t.Errorf("with %q: got %d Ingresses and the faults %v, want only the last good version of edited", wrong, len(s.Ingresses), s.Faults)
		}
	}
}

func emptiedFault(file string) string {
	return "fault " + file + ": the file has become empty, so its last good version is still served, but its credentials, policies and " +
		"grants admit nobody: write it again, or delete it to remove its objects"
}

func TestAnEmptiedFileKeepsItsObjects(t *testing.T) {
	for name, output := range map[string]string{
		"nothing":             "",
		"echo":                "\n",
		"PowerShell":          "\xff\xfe",
		"a header":            "# Generated, do not edit.\n---\n",
		"kubectl get, failed": "apiVersion: v1\nitems: []\nkind: List\n",
	} {
		t.Run(name, func(t *testing.T) {
			env := newTestEnv(t, Config{})
			env.write("new.yaml", output) // It never had objects, so it is no fault.
			env.write("site.yaml", ingress("a", "a.test"))
			env.scan()
			env.write("site.yaml", output)
			for range 2 {
				expectSnapshot(t, env.scan(), servedA, emptiedFault("site.yaml"))
			}
			env.must(os.Remove(filepath.Join(env.folder, "site.yaml")))
			expectSnapshot(t, env.scan())
		})
	}
}

func TestCommentingOutAllObjectsRemovesThem(t *testing.T) {
	for _, object := range []string{
		ingress("a", "a.test"),
		"{apiVersion: v1, kind: Secret, metadata: {name: web}}",
		"{kind: Secret, apiVersion: v1, metadata: {name: web}}",
		`{"apiVersion":"v1","kind":"Secret","metadata":{"name":"web"}}`,
		"{\n  \"apiVersion\": \"v1\",\n  \"kind\": \"Secret\",\n  \"metadata\": {\"name\": \"web\"}\n}",
	} {
		env := newTestEnv(t, Config{})
		env.write("site.yaml", object)
		if s := env.scan(); len(s.Ingresses)+len(s.Secrets) != 1 {
			t.Fatalf("%s is not read: %v", object, s.Faults)
		}
		env.write("site.yaml", "# "+strings.ReplaceAll(object, "\n", "\n# "))
		expectSnapshot(t, env.scan())
		env.write("site.yaml", "")
		expectSnapshot(t, env.scan())
	}
}
