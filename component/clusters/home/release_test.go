package home

import (
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

// During a rolling upgrade, gateway hosts with different releases talk to each other. So the messages recorded from release 0.4 must
// still decode. The recording is named after this package's gossip topic, "home", and holds requests and their responses.
func TestMessagesOfRelease04(t *testing.T) {
	samples.DecodeExchanges[group.Message[hostRequest], group.Message[hostResponse]](t, "testdata/0.4/"+string(topic)+".txt")
}

// The state files of release 0.4 must still be readable. home.json is a copy of the objects in the home, the Kubernetes cluster that
// defines the routes. handover.json holds the addresses and keys that these objects have inherited from a previous home.
func TestFilesOfRelease04(t *testing.T) {
	const folder = "../../../test/e2e/upgrade/testdata/0.4/cluster-state/clusters/"
	samples.Decode[handover](t, samples.File(t, folder+"handover.json"))

	// home.json wraps its content in an envelope with a checksum. Decode both layers, and then read the file as the daemon does.
	file := samples.Decode[checksummed](t, samples.File(t, folder+"home.json"))
	samples.Decode[storedHome](t, file.Home)
	stored, err := readStoredHome(folder + "home.json")
	if err != nil {
		t.Fatal(err)
	}
	if secrets := stored.Objects.Secrets; len(secrets) != 1 || len(secrets[0].Data["tls.key"]) == 0 {
		t.Error("the copy of the home has lost its TLS key")
	}
}

// A host may be upgraded while its home cluster is down. It must then accept the copy that the old release has saved, so that it can
// still send traffic to the standby cluster.
func TestTheCopyOfRelease04IsServed(t *testing.T) {
	stored, err := readStoredHome("../../../test/e2e/upgrade/testdata/0.4/cluster-state/clusters/home.json")
	if err != nil {
		t.Fatal(err)
	}
	// A copy is only valid for its scope, which describes what the daemon reads. The scope is a text of four parts: the format version, the
	// watched namespaces ("[]" means all), the optional features, and the ConfigMaps.
	const featuresAndConfigMaps = " [NamedConfigMaps NodeAddresses GatewayClasses EdgePolicies PodBlocks] []"
	allNamespacesScope := copyFormat + "[]" + featuresAndConfigMaps
	shopOnlyScope := copyFormat + "[shop]" + featuresAndConfigMaps
	// validate also takes the current digest of the access rules, and a function that says whether the cluster is still configured. Only the
	// scope is under test, so pass the copy's own digest and a function that always says yes.
	isClusterConfigured := func(string) bool { return true }
	if err := stored.validate(allNamespacesScope, stored.RulesDigest, isClusterConfigured); err != nil {
		t.Errorf("the copy is refused: %v", err)
	}
	if err := stored.validate(shopOnlyScope, stored.RulesDigest, isClusterConfigured); err == nil {
		t.Error("the copy is served although it was made for other namespaces")
	}
}
