package home

import (
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

func TestMessagesOfRelease04(t *testing.T) {
	samples.DecodeExchanges[group.Message[question], group.Message[answer]](t, "testdata/0.4/"+string(topic)+".txt")
}

func TestFilesOfRelease04(t *testing.T) {
	const folder = "../../../test/e2e/upgrade/testdata/0.4/cluster-state/clusters/"
	samples.Decode[handover](t, samples.File(t, folder+"handover.json"))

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

// A host may be upgraded while its home cluster is down. It must then still be able to send the traffic to the standby cluster.
func TestTheCopyOfRelease04IsServed(t *testing.T) {
	stored, err := readStoredHome("../../../test/e2e/upgrade/testdata/0.4/cluster-state/clusters/home.json")
	if err != nil {
		t.Fatal(err)
	}
	const kinds = " [NamedConfigMaps NodeAddresses GatewayClasses EdgePolicies PodBlocks] []"
	listed := func(string) bool { return true }
	if err := stored.check(copyFormat+"[]"+kinds, stored.Rules, listed); err != nil {
		t.Errorf("the copy is refused: %v", err)
	}
	if err := stored.check(copyFormat+"[shop]"+kinds, stored.Rules, listed); err == nil {
		t.Error("the copy is served although it was made for other namespaces")
	}
}
