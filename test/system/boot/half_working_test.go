package boot

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"

	"headgate/api/admin"
	"headgate/test/kit/moment"
	"headgate/test/kit/product"
)

// TestAHalfWorkingHostGivesWay runs two edge hosts with all features, under client load. It causes one fault after the other
// on the first host, which holds the virtual IP address (VIP), while the second host stays healthy.
// After each fault, clients must get correct responses again within 15 s, and `headgate status` on the faulty host must report the fault.
func TestAHalfWorkingHostGivesWay(t *testing.T) {
	skipUnlessVariants(t, "TestStaleHostGivesWay in test/system/group")
	if runInOwnProcess(t) {
		return
	}
	s := newSite(t)
	runStages(t, []stage{
		{"start", s.installAndStart},
		{"no difference at rest", s.testHealthyHostsAgree},
		{"a revoked token and a moved pod", s.testRevokedToken},
		{"reboot of the stale host", s.testRebootWhileStale},
		{"a typo, a lost log file and a reboot", s.testConfigTypoAndMissingLog},
		{"a full disk", s.testFullDisk},
		{"a blocked API server and a moved pod", s.testBlockedAPIServer},
		{"a replacement without plugins", s.testReplacementWithMissingFiles},
		{"restore of the partner's backup", s.testRestoreFromOtherHost},
	})
}

const startUnits = "systemctl enable --now headgate && systemctl restart headgate-vip"

func (s *site) installAndStart(t *testing.T) {
	for _, h := range s.hosts() {
		s.install(t, h)
		installLocalFiles(t, h)
	}
	s.cluster.Apply(t, s.first.mustRun(t, "headgate rbac --gateway-api 2>/dev/null"))
	for _, h := range s.hosts() {
		s.grantAccess(t, h)
		h.mustRun(t, startUnits)
	}
	s.awaitHealthyPair(t)
	s.awaitServed(t, allProbes())
}

func (s *site) testHealthyHostsAgree(t *testing.T) {
	for _, h := range s.hosts() {
		s.awaitServed(t, ingressProbes(h.address))
	}
	s.awaitNoDifference(t)
}

// awaitNoDifference checks that the hosts, which compare their configuration and state with each other, find no difference.
//
// An empty list of differences proves nothing, because a difference is reported only after it has lasted for some seconds. So the
// function adds a marker file on one host, and waits until both hosts report that file as the only difference.
func (s *site) awaitNoDifference(t *testing.T) {
	t.Helper()
	s.second.write(t, "/etc/headgate/plugins/marker.lua", greeterPlugin)
	for _, h := range s.hosts() {
		h.awaitStatus(t, func(status admin.Status) error {
			differences := status.Group.Differences
			if len(differences) != 1 || !strings.HasSuffix(differences[0].String(), ": plugin marker.lua") {
				return fmt.Errorf("the differences are %q, want only the marker", differences)
			}
			return nil
		})
	}
	s.second.mustRun(t, "rm /etc/headgate/plugins/marker.lua")
	for _, h := range s.hosts() {
		h.awaitOutput(t, "headgate status", "compared with 1 other host: no difference")
	}
}

// awaitStatus ignores the exit code of `headgate status`, which is not 0 on a faulty host.
func (h *host) awaitStatus(t *testing.T, check func(admin.Status) error) {
	t.Helper()
	pollUntilOK(t, func() error {
		out, _ := h.run(t.Context(), "sh", "-c", "headgate status -o json 2>/dev/null")
		var status admin.Status
		if err := json.Unmarshal([]byte(out), &status); err != nil {
			return fmt.Errorf("the status of %s: %w\n%s", h.name, err, out)
		}
		if err := check(status); err != nil {
			return fmt.Errorf("%s: %w", h.name, err)
		}
		return nil
	})
}

func (h *host) awaitFailingStatus(t *testing.T, words ...string) {
	t.Helper()
	pollUntilOK(t, func() error {
		out, err := h.run(t.Context(), "headgate", "status")
		if err == nil {
			return fmt.Errorf("%s says that it is ok:\n%s", h.name, out)
		}
		for _, word := range words {
			if !strings.Contains(out, word) {
				return fmt.Errorf("the status of %s does not mention %q:\n%s", h.name, word, out)
			}
		}
		return nil
	})
}

func (s *site) awaitHealthyPair(t *testing.T) {
	t.Helper()
	for _, h := range s.hosts() {
		h.awaitOutput(t, "headgate status", "")
	}
	s.awaitAddressesAt(t, s.first, s.second)
}

func (s *site) awaitAddressesAt(t *testing.T, hosts ...*host) {
	t.Helper()
	pollUntilOK(t, func() error {
		for _, h := range s.hosts() {
			shouldHave := h == hosts[0]
			if has := h.hasVIP(t); has != shouldHave {
				return fmt.Errorf("%s has the VIP: %t", h.name, has)
			}
		}
		return nil
	})
	awaitNextHops(t, s.router, routedAddress, hosts...)
	awaitNextHops(t, s.router, routedBalancerAddress, hosts...)
}

func (s *site) expectHandover(t *testing.T, clients *probeRunner, faultTime moment.Moment, statusWords ...string) {
	t.Helper()
	s.first.awaitFailingStatus(t, statusWords...)
	s.awaitAddressesAt(t, s.second)
	clients.stopAndCheck(t, faultTime)
	s.second.awaitOutput(t, "headgate status", "")
}

// testRevokedToken revokes the first host's token for the API server, and then gives the pod a new address. The first host misses that
// change, so its state is stale. The revocation stands in for an expired token, because a real expiry would take at least ten minutes.
func (s *site) testRevokedToken(t *testing.T) {
	// apiClient has the first host's token, and shows when the API server begins to refuse it.
	config, err := clientcmd.BuildConfigFromFlags("", s.first.path(kubeconfigFile))
	product.Must(t, err)
	apiClient, err := kubernetes.NewForConfig(config)
	product.Must(t, err)
	clients := s.startProbes(t)
	s.cluster.Delete(t, tokenSecret(s.first))
	pollUntilOK(t, func() error { // the API server remembers a valid token for ten seconds
		if _, err := apiClient.Discovery().ServerVersion(); !apierrors.IsUnauthorized(err) {
			return errors.Join(errors.New("the token is not refused"), err)
		}
		return nil
	})
	s.apiRelay.closeConnectionsFrom(s.first) // otherwise open watches would keep working for some minutes
	faultTime := moment.Now()
	s.movePod(t)
	s.expectHandover(t, clients, faultTime, "the source cannot be read")
}

// testRebootWhileStale reboots the first host while its token is still revoked. The host restores its saved state, which has the pod's
// old address, so it must not take the VIP back despite its higher priority.
func (s *site) testRebootWhileStale(t *testing.T) {
	clients := s.startProbes(t)
	faultTime := moment.Now()
	s.first.reboot(t, s.lab)
	// The first host must still have its ACME certificate, and must agree with the second host about everything else that they compare.
	s.first.awaitOutput(t, "headgate certificates", "ACME, valid")
	s.awaitNoDifferenceWhileStale(t)
	s.expectHandover(t, clients, faultTime, "last good state")

	s.grantAccess(t, s.first)
	s.first.mustRun(t, "systemctl restart headgate")
	s.awaitHealthyPair(t)
}

// awaitNoDifferenceWhileStale is like awaitNoDifference, for a first host that has not read the cluster since it booted. The marker is the
// setting lossGuard.share instead of a plugin file, and only the second host's report is checked.
func (s *site) awaitNoDifferenceWhileStale(t *testing.T) {
	t.Helper()
	settings := s.second.read(t, configFile)
	s.second.write(t, configFile, settings+"lossGuard: {share: 60}\n")
	s.second.mustRun(t, "headgate reload")
	s.second.awaitStatus(t, func(status admin.Status) error {
		if differences := status.Group.Differences; len(differences) != 1 || !strings.HasSuffix(differences[0].String(), ": lossGuard.share") {
			return fmt.Errorf("the differences are %q, want only the marker", differences)
		}
		return nil
	})
	s.second.write(t, configFile, settings)
	s.second.mustRun(t, "headgate reload")
}

// testConfigTypoAndMissingLog reboots the host with a misspelled configuration key, and without the log file that its custom nginx
// configuration names. The host must start with the last valid configuration, and keep applying the custom rule that denies a client.
// It can serve correctly, so it must get its addresses back.
func (s *site) testConfigTypoAndMissingLog(t *testing.T) {
	clients := s.startProbes(t)
	settings := s.first.read(t, configFile)
	s.first.write(t, configFile, settings+"acessLog: {}\n")
	s.first.mustRun(t, "rm "+customAccessLog)
	s.first.awaitFailingStatus(t, "acessLog")
	faultTime := moment.Now()
	s.first.reboot(t, s.lab)
	s.first.awaitFailingStatus(t, "acessLog")
	s.awaitAddressesAt(t, s.first, s.second)
	clients.stopAndCheck(t, faultTime)
	s.awaitServed(t, ingressProbes(s.first.address))
	s.first.mustFail(t, "headgate check")

	s.first.write(t, configFile, settings)
	s.first.mustRun(t, "headgate reload")
	s.awaitHealthyPair(t)
}

// testFullDisk shrinks the file system of the state folder, and fills it. Uploads then fail on that host.
func (s *site) testFullDisk(t *testing.T) {
	resize := func(options string) error {
		return syscall.Mount("", s.first.path(stateFolder), "", syscall.MS_REMOUNT, options)
	}
	clients := s.startProbes(t)
	product.Must(t, resize("size=64m"))
	s.first.mustFail(t, "cat /dev/zero > "+stateFolder+"/filler") // fails when the disk is full
	faultTime := moment.Now()
	s.expectHandover(t, clients, faultTime, "disk")

	s.first.mustRun(t, "rm "+stateFolder+"/filler")
	product.Must(t, resize("size=4g"))
	s.awaitHealthyPair(t)
}

// testBlockedAPIServer drops all packets between the first host and the API server, as a firewall might.
// No connection is closed, so the host must detect that the server no longer responds.
func (s *site) testBlockedAPIServer(t *testing.T) {
	_, port, err := net.SplitHostPort(s.apiRelay.Addr().String())
	product.Must(t, err)
	clients := s.startProbes(t)
	product.Must(t, shell(t.Context(), "", `nft "table ip block {
		chain requests { type filter hook input priority 0; ip saddr $1 tcp dport $2 drop; }
		chain responses { type filter hook output priority 0; ip daddr $1 tcp sport $2 drop; }
	}"`, s.first.address, port))
	faultTime := moment.Now()
	s.movePod(t)
	s.expectHandover(t, clients, faultTime, "the source cannot be read")
	product.Must(t, shell(t.Context(), "", "nft delete table ip block"))
}

// testReplacementWithMissingFiles replaces the first host by a new machine with the same address and configuration.
// The plugin, the custom nginx configuration and the GeoIP database are missing, so the new host must not take any traffic.
func (s *site) testReplacementWithMissingFiles(t *testing.T) {
	s.first.powerOff()
	const firstHostLastOctet = 41
	s.first = newHost(s.topLevelTest, s.lab, "edge23", firstHostLastOctet)
	s.install(t, s.first)
	s.grantAccess(t, s.first)
	clients := s.startProbes(t)
	s.first.mustRun(t, startUnits)
	faultTime := moment.Now()
	s.first.awaitFailingStatus(t, "plugin greeter.lua", "nginx file server/site.conf", "country database")
	s.first.mustFail(t, "headgate status --wait=1s")
	s.second.awaitStatus(t, func(status admin.Status) error {
		if differences := fmt.Sprint(status.Group.Differences); !strings.Contains(differences, "nginx file server/site.conf") {
			return fmt.Errorf("the differences are %s", differences)
		}
		return nil
	})
	s.expectHandover(t, clients, faultTime, "lacks")
}

// testRestoreFromOtherHost supplies the missing files by restoring a backup of the second host.
// The backup also contains that host's priority, so the VIP need not move back.
func (s *site) testRestoreFromOtherHost(t *testing.T) {
	const archive = "/root/backup.tar.gz"
	clients := s.startProbes(t)
	faultTime := moment.Now()
	s.second.mustRun(t, "headgate backup --out "+archive)
	s.first.write(t, archive, s.second.read(t, archive))
	s.first.mustRun(t, "systemctl stop headgate headgate-vip && headgate restore --force "+archive+" && "+startUnits)
	s.first.awaitOutput(t, "headgate status --wait", "")
	awaitNextHops(t, s.router, routedAddress, s.first, s.second)
	s.awaitServed(t, ingressProbes(s.first.address))
	clients.stopAndCheck(t, faultTime)
	s.awaitNoDifference(t)
}
