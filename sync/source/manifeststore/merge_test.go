package manifeststore

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"headgate/gateway/snapshot"
	"headgate/sync/source/manifests"
)

// randomManifest defines a random part of the objects with these names.
func randomManifest(random *rand.Rand, name string, objectNames ...string) parsedManifest {
	var text strings.Builder
	for _, object := range objectNames {
		for _, kind := range []string{
			"apiVersion: v1, kind: Service, spec: {ports: [{port: 80}]}",
			"apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4",
			"apiVersion: gateway.envoyproxy.io/v1alpha1, kind: SecurityPolicy, spec: {jwt: {}, targetRefs: [{kind: HTTPRoute, name: a}]}",
		} {
			if random.IntN(3) == 0 {
				fmt.Fprintf(&text, "---\n{%s, metadata: {name: %s, labels: {kubernetes.io/service-name: a}}}\n", kind, object)
			}
		}
	}
	return record{Version: Version{Name: name, Version: 1}, Text: text.String()}.parse()
}

func TestAMergeDoesNotDependOnEarlierOnes(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var m merger
	base, stored := &snapshot.Snapshot{}, contentsOf(manifestsByName{})
	seenKinds := map[string]bool{}
	for step := range 500 {
		if name := []string{"a", "b", "c", ""}[random.IntN(4)]; name != "" {
			stored = stored.with(randomManifest(random, name, name))
		} else {
			base = patch(&snapshot.Snapshot{}, nil, randomManifest(random, "base", "a", "b", "d").objects)
		}
		var objects []manifests.Object
		for _, name := range slices.Sorted(maps.Keys(stored.byName)) {
			objects = append(objects, stored.byName[name].objects...)
		}
		got, want := m.merge(base, stored.objects), patch(base, nil, objects)
		for _, k := range snapshot.Kinds() {
			all := slices.Collect(k.All(got))
			if !reflect.DeepEqual(all, slices.Collect(k.All(want))) {
				t.Fatalf("step %d: the list of %s is wrong", step, k.Name)
			}
			if len(all) > 0 {
				seenKinds[k.Name] = true
			}
		}
		if want := len(objectsExistingIn(base, objects)); len(got.Faults) != want {
			t.Fatalf("step %d: the faults are %v, want warnings for %d objects", step, got.Faults, want)
		}
	}
	if len(seenKinds) != 3 {
		t.Errorf("the test has covered only %v", seenKinds)
	}
}

func TestADuplicateReturnsWhenTheOtherManifestIsDeleted(t *testing.T) {
	all := manifestsByName{}
	const service = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}"
	for _, name := range []string{"a", "b"} {
		all[name] = record{Version: Version{Name: name, Version: 1}, Text: service}.parse()
	}
	left := contentsOf(all).with(parsedManifest{Version: Version{Name: "b", Deleted: true}}).objects.Services
	if len(left) != 1 || !strings.HasPrefix(left[0].Origin, snapshot.AppliedOrigin+"a") {
		t.Errorf("the Services are %v, want that of the manifest a", left)
	}
}
