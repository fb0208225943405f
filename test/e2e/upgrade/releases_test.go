package upgrade

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"headgate/component/quarantine"
	"headgate/component/webhook"
	"headgate/config"
	"headgate/config/configmap"
	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
	"headgate/ops/setup"
	"headgate/ops/symptoms"
	"headgate/sync/stream/relay"
	"headgate/test/kit/product"
	"headgate/test/kit/samples"
)

// release04 holds the files that release 0.4 left on a pair of hosts.
//
//   - The entries state, etc, run, log, backup.tar.gz and join are from the first host. Like the host of the sample release03, it had
//     a login session, a quota, a cached response, an ACME certificate, a plugin, an included nginx directive and a GeoIP database.
//   - new-host-state is from the second host, while it still lacked the plugin, the directive and the database.
//   - cluster-state is from the first host with simulated API servers. It read one cluster, and later two, blue and green.
//     The traffic was then shifted, and green became the home cluster, which supplies the routes.
//
// Files whose Go types are not exported are checked by release_test.go in the packages that read them.
const release04 = "testdata/0.4"

// release05 holds the files of release 0.5. Its hosts started without state, and repeated the history of release04 with these additions:
//
//   - The first host also served manifests/sessions.yaml, whose two routes have set sticky-cookie and session-cookie.
//   - join, log/stream.log and most of run are from a later configuration with BGP, a control plane's VIP and a failed update of nginx.
//   - cluster-state is from the first host with two real API servers. It has a released address and an endpoint in quarantine.
//   - The certificate in state/acme is from a second order, with a lifetime of 95 years. The daemon checks it against the real clock.
//   - secrets and objects hold what the hosts wrote to those clusters.
//   - objects/served-without-class is a value of the Lease's annotation that is not empty.
const release05 = "testdata/0.5"

// release06 holds the files of release 0.6. Its hosts started without state, and repeated the history of release05 with these changes:
//
//   - A second user logged in and out again, and logged-out-cookie is what that session left.
//   - 127.0.0.1 sent a request to bound.example.com, whose Service has sessionAffinity: ClientIP.
//   - The released address in cluster-state and in the Lease was one that its Service had asked for.
//   - run/proxy/upgrade-failure.json is a copy from release05, because its format is unchanged and its reader follows no link.
const release06 = "testdata/0.6"

// release07 holds the files of release 0.7. Its host had the files of release06 without the state log, and rebuilt its routes from the
// manifests. It then wrote the backup, interfaces.json and a new binding. The formats of all other files are those of release06.
const release07 = "testdata/0.7"

// release10 holds the files of release 1.0. Its host took over release07 without the served state, and rebuilt that from the manifests
// beside a second host. The files that it did not write are links, except for run/proxy/upgrade-failure.json, which is a copy.
const release10 = "testdata/1.0"

// release11 holds the files of release 1.1. Its host took over release10 in the same way, and also served manifests/gateway-api.yaml, whose
// route /new has set new-format-cookie. The folder gateway-api is from a host that read a real API server.
const release11 = "testdata/1.1"

// release12 holds the files of release 1.2. Its host took over release11 in the same way. It held no VIP, so addresses.json and flows.json
// are copies.
const release12 = "testdata/1.2"

var (
	sample04 = policySample{
		dir: release04, recordedAt: time.Date(2026, time.December, 30, 13, 38, 0, 0, time.UTC), hosts: 16, routes: 21, gossipKeyID: "be0166d0",
	}
	sample05 = policySample{
		dir: release05, recordedAt: time.Date(2027, time.January, 1, 13, 57, 0, 0, time.UTC), hosts: 17, routes: 23, gossipKeyID: "a01cd205",
		sessionCookies: map[string]string{"sticky-cookie": "http://sticky.example.com/", "session-cookie": "http://192.0.2.28:81/session"},
	}
	sample06 = policySample{
		dir: release06, recordedAt: time.Date(2027, time.January, 3, 3, 24, 0, 0, time.UTC), hosts: 18, routes: 24, gossipKeyID: "5dfa9b34",
		sessionCookies: sample05.sessionCookies, hasLogout: true,
	}
	sample07 = policySample{
		dir: release07, recordedAt: sample06.recordedAt, hosts: 18, routes: 24, gossipKeyID: sample06.gossipKeyID,
		sessionCookies: sample05.sessionCookies, hasLogout: true,
	}
	sample10 = policySample{
		dir: release10, recordedAt: sample06.recordedAt, hosts: 18, routes: 24, gossipKeyID: sample06.gossipKeyID,
		sessionCookies: sample05.sessionCookies, hasLogout: true,
	}
	sample11 = policySample{
		dir: release11, recordedAt: sample06.recordedAt, hosts: 19, routes: 35, furtherRules: 8, gossipKeyID: sample06.gossipKeyID,
		hasLogout: true,
		sessionCookies: map[string]string{
			"sticky-cookie": "http://sticky.example.com/", "session-cookie": "http://192.0.2.28:81/session",
			"new-format-cookie": "http://192.0.2.28:81/new",
		},
	}
	sample12 = policySample{
		dir: release12, recordedAt: sample06.recordedAt, hosts: 19, routes: 35, furtherRules: 8, gossipKeyID: sample06.gossipKeyID,
		sessionCookies: sample11.sessionCookies, hasLogout: true,
	}
)

func forEachPolicySample(t *testing.T, check func(policySample, *testing.T)) {
	for _, sample := range []policySample{sample03, sample04, sample05, sample06, sample07, sample10, sample11, sample12} {
		t.Run(filepath.Base(sample.dir), func(t *testing.T) {
			t.Parallel()
			check(sample, t)
		})
	}
}

func TestReleasesAreServedWithoutASource(t *testing.T) {
	t.Parallel()
	forEachPolicySample(t, policySample.checkServedWithoutManifests)
}

func TestReleasesKeepSessionsQuotasCertificatesAndGoodVersions(t *testing.T) {
	t.Parallel()
	forEachPolicySample(t, policySample.checkRebuiltFromManifests)
}

func TestReleasesAreServedWithoutADaemon(t *testing.T) {
	t.Parallel()
	forEachPolicySample(t, func(s policySample, t *testing.T) {
		const noExtraSettings = ""
		newHostWithVIP(t, s.dir, noExtraSettings).checkServesWithoutDaemon(t, s.gossipKeyID)
	})
}

func TestFilesOfReleasesLoseNoField(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		samples.Decode[compose.PersistentState](t, release.HostFile(t, "state/last-good.json"))
		samples.Decode[[]snapshot.Provider](t, release.HostFile(t, "state/providers.json"))
		samples.Decode[configmap.Kept](t, release.HostFile(t, "state/configmap.json"))
		samples.Decode[relay.Table](t, release.HostFile(t, "state/streams.json"))
		samples.Decode[webhook.Keys](t, release.HostFile(t, "cluster-state/webhook.json"))
	})
}

func TestQuarantineLossesAndReleasedAddressesOfReleasesAreRead(t *testing.T) {
	samples.ForEachReleaseSince(t, "0.5", func(t *testing.T, release samples.Release) {
		if len(samples.Decode[[]quarantine.Endpoint](t, release.HostFile(t, "cluster-state/quarantine.json"))) == 0 {
			t.Error("no endpoint is in quarantine")
		}
		if samples.Decode[symptoms.ReportedLosses](t, release.HostFile(t, "run/admin/losses.json")).EndpointsBefore == 0 {
			t.Error("no endpoints were lost")
		}
		// Only a host that writes statuses to a cluster records released addresses.
		if len(samples.Decode[compose.PersistentState](t, release.HostFile(t, "cluster-state/last-good.json")).ReleasedAddresses) == 0 {
			t.Error("no address was released")
		}
	})
}

// A host keeps copies of the last configuration that it has accepted. They must still load, and describe a member of a group of hosts.
func TestAcceptedConfigurationsOfReleasesAreValid(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		for _, name := range []string{"state/headgate.yaml", "etc/.headgate.yaml.accepted"} {
			c, err := config.Load(release.Path(name), nil, config.SourceOptional)
			if err != nil || !c.InGroup() {
				t.Errorf("%s: in a group: %t, error: %v", name, c.InGroup(), err)
			}
		}
	})
}

func TestJoinStringsOfReleasesAreRead(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		sample := strings.TrimSpace(string(release.HostFile(t, "join")))
		join, err := setup.ParseJoin(sample)
		product.Must(t, err)
		if join.Reveal() != sample { // Reveal encodes the settings again, including their secrets.
			t.Error("the string changes when it is written again")
		}
	})
}
