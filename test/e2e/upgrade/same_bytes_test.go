package upgrade

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"testing"

	"headgate/gateway/compose"
	"headgate/test/kit/product"
	"headgate/test/kit/samples"
	"headgate/vip/served"
)

// Hosts compare checksums of their objects' JSON, and the previous release reads our files after a downgrade. Both depend on the Go types
// of libraries, which an update can change without any error from the compiler.
func TestTheSameManifestsGiveTheBytesOfThePreviousRelease(t *testing.T) {
	t.Parallel()
	h := sample12.newHost(t)
	product.Must(t, os.CopyFS(h.Manifests, os.DirFS(release02+"/manifests")))
	product.Must(t, os.CopyFS(h.Manifests, os.DirFS(release12+"/manifests")))
	rewritten := map[string][]byte{}
	for _, name := range []string{"/gateway-api.yaml", "/sessions.yaml"} {
		stored := read(t, h.lastGoodPath(sampleManifests+name))
		if !bytes.Contains(stored, []byte("sessionPersistence")) {
			t.Fatalf("the stored copy of %s has no sessions", name)
		}
		rewritten[h.lastGoodPath(h.Manifests+name)] = stored
	}
	product.Must(t, os.Remove(h.statePath("state.log")))
	product.Must(t, os.Remove(h.statePath("served.json")))
	h.start(t)

	want := samples.Decode[served.Memory](t, read(t, release12+"/state/served.json"))
	product.Eventually(t, func() error {
		var got served.Memory
		text, _ := os.ReadFile(h.statePath("served.json"))
		if err := json.Unmarshal(text, &got); err != nil || !reflect.DeepEqual(got.State.Sums, want.State.Sums) {
			return fmt.Errorf("the checksums are %v (%w), want %v", got.State.Sums, err, want.State.Sums)
		}
		for path, want := range rewritten {
			if got, _ := os.ReadFile(path); !bytes.Equal(got, want) {
				return fmt.Errorf("%s has %s, want %s", path, got, want)
			}
		}
		return nil
	})
}

func TestLastGoodVersionsKeepTheirBytes(t *testing.T) {
	sample := bytes.TrimSpace(read(t, release12+"/state/last-good.json"))
	if !bytes.Contains(sample, []byte(`"sessionName":"basket"`)) {
		t.Fatal("the sample has no route with a named session")
	}
	got, err := json.Marshal(samples.Decode[compose.PersistentState](t, sample))
	if err != nil || !bytes.Equal(got, sample) {
		t.Errorf("last-good.json is written again as %s (%v), want %s", got, err, sample)
	}
}
