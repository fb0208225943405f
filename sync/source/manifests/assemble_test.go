package manifests

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/gateway/snapshot"
	"headgate/test/kit/seed"
)

func endpointSlice(name string, pod int) string {
	return fmt.Sprintf(`{"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
 "metadata": {"name": %q, "labels": {"kubernetes.io/service-name": "web"}}, "endpoints": [{"addresses": ["10.0.0.%d"]}]}
`, name, pod%250+1)
}

func TestAssemblingTheChangesEqualsAssemblingEverything(t *testing.T) {
	random := seed.Rand(t)
	document := func() string {
		name := fmt.Sprint("n", random.IntN(12))
		switch n := random.IntN(40); {
		case n == 0:
			return "{a syntax error"
		case n == 1:
			return ingress(name, "a.test") + "  unknownField: 1\n"
		case n < 20:
			return ingress(name, fmt.Sprint("h", random.IntN(2), ".test"))
		}
		return endpointSlice(name, random.IntN(2))
	}
	env := newTestEnv(t, Config{})
	reference := newTestEnv(t, Config{Folders: []string{env.folder}})
	const steps = 1000
	shortcuts := 0
	for step := range steps {
		for range random.IntN(3) {
			name := fmt.Sprint(random.IntN(4), ".yaml")
			switch n := random.IntN(20); {
			case n == 0:
				env.write(name, "")
			case n < 6:
				if err := os.RemoveAll(filepath.Join(env.folder, name)); err != nil {
					t.Fatal(err)
				}
			case n < 13:
				env.write(name, document())
			default:
				env.write(name, document()+"\n---\n"+document())
			}
		}
		env.now = env.now.Add(time.Duration(random.IntN(40)) * time.Second)
		reference.now, reference.source.assembly = env.now, nil
		before := env.source.assembly
		got, want := env.scan(), reference.scan()
		if env.source.assembly == before {
			shortcuts++
		}
		isEqual := slices.Equal(got.Faults, want.Faults)
		for _, k := range snapshot.Kinds() {
			isEqual = isEqual && reflect.DeepEqual(slices.Collect(k.All(got)), slices.Collect(k.All(want)))
		}
		if !isEqual {
			t.Fatalf("step %d: got\n  %s\nwant\n  %s", step,
				strings.Join(describeSnapshot(got), "\n  "), strings.Join(describeSnapshot(want), "\n  "))
		}
	}
	if shortcuts < steps/4 || shortcuts > steps*9/10 {
		t.Errorf("%d of %d scans have assembled only the changes, so one of the two ways is hardly tested", shortcuts, steps)
	}
}

func TestAChangedEndpointLeavesTheOtherObjectsAlone(t *testing.T) {
	env := newTestEnv(t, Config{})
	env.write("broken.yaml", ingress("broken", "a.test")+"  unknownField: 1\n")
	env.write("twice.yaml", ingress("web", "a.test")+"---\n"+ingress("web", "b.test"))
	env.write("pods.json", endpointSlice("web", 1))
	before, assembled := env.scan(), env.source.assembly
	env.write("pods.json", endpointSlice("web", 2))
	after := env.scan()
	if env.source.assembly != assembled || &after.Ingresses[0] != &before.Ingresses[0] {
		t.Error("all objects were assembled again")
	}
	kind, _ := snapshot.KindNamed("EndpointSlice")
	key := snapshot.Key{Namespace: "default", Name: "web"}
	if reflect.DeepEqual(kind.Find(before, key), kind.Find(after, key)) {
		t.Error("the two snapshots have the same endpoints")
	}
}

func TestAScanAfterAnEventOpensOnlyChangedFiles(t *testing.T) {
	env := newTestEnv(t, Config{})
	env.write("a.yaml", ingress("a", "a.test"))
	env.scan()
	f := env.source.folders[0]
	f.files["a.yaml"].stampIsReliable = true // as if the file had been written long ago
	isSkipped := func() bool {
		entries, err := os.ReadDir(env.folder)
		if err != nil {
			t.Fatal(err)
		}
		return f.isListedUnchanged(entries[0])
	}
	if isSkipped() {
		t.Error("a periodic scan skips the file")
	}
	env.source.trustListedStamps(true)
	if !isSkipped() {
		t.Error("a scan after an event opens the unchanged file")
	}
	env.write("a.yaml", ingress("a", "longer.test"))
	expectSnapshot(t, env.scan(), "Ingress default/a longer.test @a.yaml:1")
}
