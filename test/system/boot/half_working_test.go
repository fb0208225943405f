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
	"headgate/test/kit/product"
)

// TestPartlyBrokenHostHandsOverTraffic runs two edge hosts with all features, under client load. It causes one fault after the other
// on the first host, which holds the virtual IP address (VIP), while the second host stays healthy.
// After each fault, clients must get correct responses again within 15 s, and `headgate status` on the faulty host must report the fault.
func TestAHalfWorkingHostGivesWay(t *testing.T) {
	variantOf(t, "TestStaleHostGivesWay in test/system/group")
	if runApart(t) {
		return
	}
	s := newSite(t)
	runStages(t, []stage{
		{"start", s.start},
		{"no difference at rest", s.atRest},
		{"a revoked token and a moved pod", s.revokedToken},
		{"reboot of the stale host", s.rebootWhileStale},
		{"a typo, a lost log file and a reboot", s.typoAndLostLog},
		{"a full disk", s.fullDisk},
		{"a blocked API server and a moved pod", s.blockedAPIServer},
		{"a replacement without plugins", s.replacement},
		{"restore of the partner's backup", s.restore},
	})
}

const startUnits = "systemctl enable --now headgate && systemctl restart headgate-vip"

func (s *site) start(t *testing.T) {
	for _, h := range s.hosts() {
		s.install(t, h)
		installFiles(t, h)
	}
	s.cluster.Apply(t, s.first.must(t, "headgate rbac --gateway-api 2>/dev/null"))
	for _, h := range s.hosts() {
		s.grantAccess(t, h)
		h.must(t, startUnits)
	}
	s.awaitHealthyPair(t)
	s.awaitServed(t, groupVisits())
}

func (s *site) atRest(t *testing.T) {
	for _, h := range s.hosts() {
		s.awaitServed(t, visitsOf(h.address))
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
			if d := status.Group.Differences; len(d) != 1 || !strings.HasSuffix(d[0].String(), ": plugin marker.lua") {
				return fmt.Errorf("the differences are %q, want only the marker", d)
			}
			return nil
		})
	}
	s.second.must(t, "rm /etc/headgate/plugins/marker.lua")
	for _, h := range s.hosts() {
		h.says(t, "headgate status", "compared with 1 other host: no difference")
	}
}

// awaitStatus waits until the host's status passes a check. It ignores the exit code of `headgate status`, which is not 0 on a faulty
// host.
func (h *host) awaitStatus(t *testing.T, check func(admin.Status) error) {
	t.Helper()
	patiently(t, func() error {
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

// awaitComplaint waits until `headgate status` fails and mentions all the words.
func (h *host) awaitComplaint(t *testing.T, words ...string) {
	t.Helper()
	patiently(t, func() error {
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

// awaitHealthyPair waits until both hosts report a healthy status and announce their BGP routes, and the first host holds the VIP.
func (s *site) awaitHealthyPair(t *testing.T) {
	t.Helper()
	for _, h := range s.hosts() {
		h.says(t, "headgate status", "")
	}
	s.awaitAddressesAt(t, s.first, s.second)
}

// awaitAddressesAt waits until exactly the given hosts announce the BGP routes, and only hosts[0] holds the VIP.
func (s *site) awaitAddressesAt(t *testing.T, hosts ...*host) {
	t.Helper()
	patiently(t, func() error {
		for _, h := range s.hosts() {
			if has := h.has(t); has != (h == hosts[0]) {
				return fmt.Errorf("%s has the VIP: %t", h.name, has)
			}
		}
		return nil
	})
	routes(t, s.router, routedAddress, hosts...)
	routes(t, s.router, routedBalancerAddress, hosts...)
}

// expectHandover checks the result of a fault on the first host. That host's status must mention all the words, the second host must
// take over all addresses, and no request may fail later than 15 s after the fault.
func (s *site) expectHandover(t *testing.T, clients *crowd, fault moment, words ...string) {
	t.Helper()
	s.first.awaitComplaint(t, words...)
	s.awaitAddressesAt(t, s.second)
	clients.finish(t, fault)
	s.second.says(t, "headgate status", "")
}

// testRevokedToken revokes the first host's token for the API server, and then gives the pod a new address, which that host misses.
// This simulates an expired token. A real expiry would take at least ten minutes.
func (s *site) revokedToken(t *testing.T) {
	config, err := clientcmd.BuildConfigFromFlags("", s.first.path(kubeconfigFile))
	product.Must(t, err)
	client, err := kubernetes.NewForConfig(config)
	product.Must(t, err)
	clients := s.startCrowd(t)
	s.cluster.Delete(t, tokenAnchor(s.first))
	patiently(t, func() error { // the API server remembers a valid token for ten seconds
		if _, err := client.Discovery().ServerVersion(); !apierrors.IsUnauthorized(err) {
			return errors.Join(errors.New("the token is not refused"), err)
		}
		return nil
	})
	s.apiServer.cut(s.first) // otherwise open watches would keep working for some minutes
	fault := thisMoment()
	s.movePod(t)
	s.expectHandover(t, clients, fault, "the source cannot be read")
}

// testRebootWhileStale reboots the first host while its token is still revoked. The host restores its saved state, which has the pod's
// old address, so it must not take the VIP back despite its higher priority.
func (s *site) rebootWhileStale(t *testing.T) {
	clients := s.startCrowd(t)
	fault := thisMoment()
	s.first.reboot(t, s.lab)
	s.first.says(t, "headgate certificates", "ACME, valid")
	s.awaitNoStateDifference(t)
	s.expectHandover(t, clients, fault, "last known good state")

	s.grantAccess(t, s.first)
	s.first.must(t, "systemctl restart headgate")
	s.awaitHealthyPair(t)
}

// awaitNoStateDifference is like awaitNoDifference, but works while the first host has not read the cluster since it booted.
// It uses a changed setting as the marker.
func (s *site) awaitNoStateDifference(t *testing.T) {
	t.Helper()
	settings := s.second.read(t, configFile)
	s.second.write(t, configFile, settings+"lossGuard: {share: 60}\n")
	s.second.must(t, "headgate reload")
	s.second.awaitStatus(t, func(status admin.Status) error {
		if d := status.Group.Differences; len(d) != 1 || !strings.HasSuffix(d[0].String(), ": lossGuard.share") {
			return fmt.Errorf("the differences are %q, want only the marker", d)
		}
		return nil
	})
	s.second.write(t, configFile, settings)
	s.second.must(t, "headgate reload")
}

// testConfigTypoAndMissingLog reboots the host with a misspelled configuration key, and without the log file that its custom nginx
// configuration names. The host must start with the last valid configuration, and keep applying the custom rule that denies a client.
// It can serve correctly, so it must get its addresses back.
func (s *site) typoAndLostLog(t *testing.T) {
	clients := s.startCrowd(t)
	settings := s.first.read(t, configFile)
	s.first.write(t, configFile, settings+"acessLog: {}\n")
	s.first.must(t, "rm "+ownLog)
	s.first.awaitComplaint(t, "acessLog")
	fault := thisMoment()
	s.first.reboot(t, s.lab)
	s.first.awaitComplaint(t, "acessLog")
	s.awaitAddressesAt(t, s.first, s.second)
	clients.finish(t, fault)
	s.awaitServed(t, visitsOf(s.first.address))
	s.first.fails(t, "headgate check")

	s.first.write(t, configFile, settings)
	s.first.must(t, "headgate reload")
	s.awaitHealthyPair(t)
}

// fullDisk shrinks the file system of the state folder, and fills it. Uploads then fail on that host.
func (s *site) fullDisk(t *testing.T) {
	resize := func(options string) error {
		return syscall.Mount("", s.first.path(stateFolder), "", syscall.MS_REMOUNT, options)
	}
	clients := s.startCrowd(t)
	product.Must(t, resize("size=64m"))
	s.first.fails(t, "cat /dev/zero > "+stateFolder+"/filler")
	fault := thisMoment()
	s.expectHandover(t, clients, fault, "disk")

	s.first.must(t, "rm "+stateFolder+"/filler")
	product.Must(t, resize("size=4g"))
	s.awaitHealthyPair(t)
}

// testBlockedAPIServer drops all packets between the first host and the API server, as a firewall might.
// No connection is closed, so the host must detect that the server no longer responds.
func (s *site) blockedAPIServer(t *testing.T) {
	_, port, err := net.SplitHostPort(s.apiServer.Addr().String())
	product.Must(t, err)
	clients := s.startCrowd(t)
	product.Must(t, shell(t.Context(), "", `nft "table ip block {
		chain requests { type filter hook input priority 0; ip saddr $1 tcp dport $2 drop; }
		chain responses { type filter hook output priority 0; ip daddr $1 tcp sport $2 drop; }
	}"`, s.first.address, port))
	fault := thisMoment()
	s.movePod(t)
	s.expectHandover(t, clients, fault, "the source cannot be read")
	product.Must(t, shell(t.Context(), "", "nft delete table ip block"))
}

// testReplacementWithMissingFiles replaces the first host by a new machine with the same address and configuration.
// The plugin, the custom nginx configuration and the GeoIP database are missing, so the new host must not take any traffic.
func (s *site) replacement(t *testing.T) {
	s.first.cut()
	s.first = newHost(s.test, s.lab, "edge23", 41)
	s.install(t, s.first)
	s.grantAccess(t, s.first)
	clients := s.startCrowd(t)
	s.first.must(t, startUnits)
	fault := thisMoment()
	s.first.awaitComplaint(t, "plugin greeter.lua", "nginx file server/site.conf", "country database")
	s.first.fails(t, "headgate status --wait=1s")
	s.second.awaitStatus(t, func(status admin.Status) error {
		if d := fmt.Sprint(status.Group.Differences); !strings.Contains(d, "nginx file server/site.conf") {
			return fmt.Errorf("the differences are %s", d)
		}
		return nil
	})
	s.expectHandover(t, clients, fault, "lacks")
}

// testRestoreFromOtherHost supplies the missing files by restoring a backup of the second host.
// The backup also contains that host's priority, so the VIP need not move back.
func (s *site) restore(t *testing.T) {
	const archive = "/root/backup.tar.gz"
	clients := s.startCrowd(t)
	fault := thisMoment()
	s.second.must(t, "headgate backup --out "+archive)
	s.first.write(t, archive, s.second.read(t, archive))
	s.first.must(t, "systemctl stop headgate headgate-vip && headgate restore --force "+archive+" && "+startUnits)
	s.first.says(t, "headgate status --wait", "")
	routes(t, s.router, routedAddress, s.first, s.second)
	s.awaitServed(t, visitsOf(s.first.address))
	clients.finish(t, fault)
	s.awaitNoDifference(t)
}
