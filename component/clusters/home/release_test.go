package home

import (
	"bytes"
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

// During a rolling upgrade, gateway hosts with different releases talk to each other. So the recorded messages must still decode.
func TestMessagesOfThePreviousRelease(t *testing.T) {
	samples.DecodeExchanges[group.Message[hostRequest], group.Message[hostResponse]](t, samples.Previous.Path(string(topic)+".txt"))
}

// The state files of releases must still be readable.
func TestFilesOfReleases(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		folder := release.HostPath(t, "cluster-state/clusters") + "/"
		samples.Decode[handover](t, samples.File(t, folder+"handover.json"))

		// Decode both the envelope and its content, and then read the file as the daemon does.
		file := samples.Decode[checksummed](t, samples.File(t, folder+"home.json"))
		// Classless.All described a running host of release 0.1, and so means nothing after an upgrade.
		samples.Decode[storedHome](t, bytes.Replace(file.Home, []byte(`"All":false,`), nil, 1))
		stored, err := readStoredHome(folder + "home.json")
		if err != nil {
			t.Fatal(err)
		}
		if secrets := stored.Objects.Secrets; len(secrets) != 1 || len(secrets[0].Data["tls.key"]) == 0 {
			t.Error("the copy of the home has lost its TLS key")
		}
	})
}

// A host may be upgraded while its home cluster is down. It must then accept the copy that the old release has saved, so that it can
// still send traffic to the standby cluster.
func TestTheCopyOfAReleaseIsServed(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		stored, err := readStoredHome(release.HostPath(t, "cluster-state/clusters/home.json"))
		if err != nil {
			t.Fatal(err)
		}
		// A scope has four parts: the format version, the watched namespaces ("[]" means all), the optional features, and the ConfigMaps.
		const featuresAndConfigMaps = " [NamedConfigMaps NodeAddresses GatewayClasses EdgePolicies PodBlocks] []"
		allNamespacesScope := copyFormat + "[]" + featuresAndConfigMaps
		shopOnlyScope := copyFormat + "[shop]" + featuresAndConfigMaps
		// Only the scope is under test, so the other arguments always match.
		isClusterConfigured := func(string) bool { return true }
		if err := stored.validate(allNamespacesScope, stored.RulesDigest, isClusterConfigured); err != nil {
			t.Errorf("the copy is refused: %v", err)
		}
		if err := stored.validate(shopOnlyScope, stored.RulesDigest, isClusterConfigured); err == nil {
			t.Error("the copy is served although it was made for other namespaces")
		}
	})
}
