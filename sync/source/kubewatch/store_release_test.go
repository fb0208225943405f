package kubewatch

import (
	"bytes"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"

	"headgate/gateway/snapshot"
	"headgate/test/kit/samples"
)

// The daemon saves Gateway API objects on disk, and must be able to read them after an upgrade. The sample files were written by the
// binaries of earlier releases, and must never be regenerated. The table gives the API server URL that each sample was saved for.
func TestTheStoresOfReleasesAreRead(t *testing.T) {
	for release, server := range map[string]string{
		"0.2":               "https://127.0.0.1:44413",
		"0.3":               "https://127.0.0.1:31329",
		"0.4/cluster-state": "https://192.0.2.1:6443",
		"0.5/cluster-state": "https://127.0.0.1:6443",
	} {
		t.Run(release, func(t *testing.T) { checkStoreOfRelease(t, release, server) })
	}
}

func TestFilesOfReleasesLoseNoField(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		stateDir := release.HostPath(t, "cluster-state") + "/"
		samples.Decode[storedServers](t, samples.File(t, stateDir+"api-servers.json"))
		kinds, err := os.ReadDir(stateDir + "gateway-api")
		if err != nil {
			t.Fatal(err)
		}
		for _, kind := range kinds {
			samples.Decode[storedKind](t, samples.File(t, stateDir+"gateway-api/"+kind.Name()))
		}
	})
}

// The samples have routes with sessions, and a listener with a filter.
func TestObjectsOfRelease11AreStoredWithTheSameBytes(t *testing.T) {
	const server = "https://127.0.0.1:6443"
	sample := &store{dir: samples.Release("1.1").HostPath(t, "gateway-api"), log: slog.New(slog.DiscardHandler)}
	objects := sample.load(server, func(string) bool { return true }).objects
	rewritten := &store{dir: t.TempDir()}
	for _, name := range []string{"Gateway", "HTTPRoute", "GRPCRoute"} {
		kind, _ := snapshot.KindNamed(name)
		if err := rewritten.write(kind, server, objects); err != nil {
			t.Fatal(err)
		}
		if got, want := samples.File(t, rewritten.path(kind)), samples.File(t, sample.path(kind)); !bytes.Equal(got, want) {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
	for i, want := range []string{"basket", "X-Basket"} {
		if got := snapshot.SessionName(objects.HTTPRoutes[0].Spec.Rules[i].SessionPersistence); got != want {
			t.Errorf("the session of rule %d is named %q, want %q", i, got, want)
		}
	}
}

// checkStoreOfRelease loads the sample files of a release. Each kind must count as completely loaded, and must have at least one object
// with a name.
func checkStoreOfRelease(t *testing.T, release, server string) {
	st := &store{dir: "../../../test/e2e/upgrade/testdata/" + release + "/gateway-api", log: slog.New(slog.DiscardHandler)}
	wantEveryKind := func(string) bool { return true }
	state := st.load(server, wantEveryKind)
	for name := range strings.FieldsSeq(
		"GatewayClass Gateway ListenerSet HTTPRoute GRPCRoute TLSRoute TCPRoute UDPRoute ReferenceGrant BackendTLSPolicy Namespace") {
		kind, _ := snapshot.KindNamed(name)
		objects := slices.Collect(kind.All(state.objects))
		if !state.completeKinds[name] || len(objects) == 0 || objects[0].Metadata().Name == "" {
			t.Fatalf("%s: complete %t, objects %+v", name, state.completeKinds[name], objects)
		}
	}
	if rules := state.objects.HTTPRoutes[0].Spec.Rules; len(rules) != 1 || len(rules[0].Filters) != 1 {
		t.Errorf("the HTTPRoute has lost its rule or its filter: %+v", rules)
	}
}
