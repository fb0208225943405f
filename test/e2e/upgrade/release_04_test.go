package upgrade

import (
	"testing"
	"time"

	"headgate/component/webhook"
	"headgate/config"
	"headgate/config/configmap"
	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
	"headgate/ops/setup"
	"headgate/sync/stream/relay"
	"headgate/test/kit/product"
	"headgate/test/kit/samples"
)

// release04 holds the files that release 0.4 left on a pair of hosts. The tests check that the current release can take them over.
//
//   - The entries state, etc, run, log, backup.tar.gz and join are from the first host. Like the host of the sample release03, it had
//     a login session, a quota, a cached response, an ACME certificate, a plugin, an included nginx directive and a GeoIP database.
//   - new-host-state is from the second host, while it still lacked the plugin, the directive and the database.
//   - cluster-state is from the first host with simulated API servers. It read one cluster, and later two, blue and green.
//     The traffic was then shifted, and green became the home cluster, which supplies the routes.
//
// Files whose Go types are not exported are checked by release_test.go in the packages that read them.
const release04 = "testdata/0.4"

// sample04 combines those files with a time shortly after they were written. At that time, their session, quota and cached response were
// still valid.
var sample04 = policySample{dir: release04, recordedAt: time.Date(2026, time.December, 30, 13, 38, 0, 0, time.UTC)}

func TestRelease04IsServedWithoutASource(t *testing.T) {
	t.Parallel()
	sample04.checkServedWithoutManifests(t)
}

func TestRelease04KeepsSessionsQuotasCertificatesAndGoodVersions(t *testing.T) {
	t.Parallel()
	sample04.checkRebuiltFromManifests(t)
}

// The proxy and the VIP process must serve from the stored files alone.
func TestRelease04IsServedWithoutADaemon(t *testing.T) {
	t.Parallel()
	const noExtraSettings = ""
	const gossipKeyID = "be0166d0" // identifies the key for the messages between hosts that is active in the stored files
	newHostWithVIP(t, release04, noExtraSettings).checkServesWithoutDaemon(t, gossipKeyID)
}

// samples.Decode fails the test if decoding into the current Go type would lose a field of the file.
func TestFilesOfRelease04LoseNoField(t *testing.T) {
	samples.Decode[compose.PersistentState](t, read(t, release04+"/state/last-good.json"))
	samples.Decode[[]snapshot.Provider](t, read(t, release04+"/state/providers.json"))
	samples.Decode[configmap.Kept](t, read(t, release04+"/state/configmap.json"))
	samples.Decode[relay.Table](t, read(t, release04+"/state/streams.json"))
	samples.Decode[webhook.Keys](t, read(t, release04+"/cluster-state/webhook.json"))
}

// A host keeps copies of the last configuration that it has accepted. They must still load, and describe a member of a group of hosts.
func TestAcceptedConfigurationsOfRelease04AreValid(t *testing.T) {
	for _, name := range []string{"/state/headgate.yaml", "/etc/.headgate.yaml.accepted"} {
		c, err := config.Load(release04+name, nil, config.SourceOptional)
		if err != nil || !c.InGroup() {
			t.Errorf("%s: in a group: %t, error: %v", name, c.InGroup(), err)
		}
	}
}

// A join string holds the settings that a new host needs to join an existing group of hosts.
func TestTheJoinStringOfRelease04IsRead(t *testing.T) {
	sample := sample04.readTrimmed(t, "join")
	join, err := setup.ParseJoin(sample)
	product.Must(t, err)
	if join.Reveal() != sample { // Reveal encodes the settings again, including their secrets.
		t.Error("the string changes when it is written again")
	}
}
