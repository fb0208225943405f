package boot

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/bench/load"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
)

func TestAPairUnderNetworkManager(t *testing.T) { testManagedPair(t, networkManagerSetup()) }

func TestAPairUnderNetplan(t *testing.T) { testManagedPair(t, netplanSetup()) }

func TestAPairUnderIfupdown(t *testing.T) { testManagedPair(t, ifupdownSetup()) }

func TestAPairOnABondWithAVLAN(t *testing.T) {
	testManagedPair(t, bondSetup(), withBondsAndVLANs(t)...)
}

// withBondsAndVLANs returns a wrapper that runs a test under Debian's kernel in qemu, unless this machine's kernel has both.
func withBondsAndVLANs(t *testing.T) []string {
	const probe = `unshare --net sh -c 'ip link add bond9 type bond && ip link add link bond9 name vlan9 type vlan id 9'`
	if os.Getenv(labDirEnv) != "" || shell(t.Context(), "", probe) == nil {
		return nil
	}
	if runtime.GOARCH != "amd64" {
		t.Skip("this kernel lacks bonds or VLANs, and the tests under Debian's kernel run only on amd64")
	}
	needs.OrSkip(t, needs.Programs("qemu-system-x86_64"))
	kernel, err := exec.CommandContext(t.Context(), "../../../scripts/debian-kernel.sh").Output()
	product.Must(t, err)
	cache, err := os.UserCacheDir()
	product.Must(t, err)
	// The guest sees this machine's files through an overlay, on which the hosts' own overlays cannot keep their changes.
	const moveLab = `lab=$(mktemp -d); ln -s "$` + labDirEnv + `"/* "$lab"; ` + labDirEnv + `=$lab exec "$@"`
	return []string{
		"../../../scripts/on-kernel.sh", strings.TrimSpace(string(kernel)),
		"env", "XDG_CACHE_HOME=" + cache, "PACKAGE_VERSION=" + newVersion,
		"HEADGATE_TEST_NETNS=1", // The guest has no network device, so it is isolated already.
		"sh", "-ec", moveLab, "sh",
	}
}

// managedPair is two hosts as administrators have them: with a network manager, several ports, names in /etc/hosts and a saved firewall.
// After the setup, nobody repairs anything. The first host has the higher priority.
type managedPair struct {
	managerSetup
	lab      lab
	hosts    [2]*host
	router   *netns.Namespace // of the address pool; it also plays a client on the internet
	stopDHCP func()
}

func testManagedPair(t *testing.T, setup managerSetup, wrapper ...string) {
	needs.OrSkip(t, needs.Programs("busybox"))
	image, err := ensureManagersImage(t.Context()) // The parent process builds it, because the child has no network.
	product.Must(t, err)
	if runInOwnProcess(t, wrapper...) {
		return
	}
	startBackend(t)
	p := &managedPair{managerSetup: setup, lab: currentLab()}
	p.makeNetworks(t)
	for i, name := range []string{"edge1", "edge2"} {
		p.hosts[i] = newHostFromImage(t, p.lab, image, name, 11+i, p.prepareHost)
	}
	t.Cleanup(func() { p.logNetworkAfterFailure(t) })
	stages := []stage{
		{"install", p.testInstall},
		{"reboot of the switches", p.testSwitchReboot},
		{"restart of the network service", p.testNetworkRestart},
		{"failover after a drain", p.testFailoverAfterDrain},
		{"reboot", p.testReboot},
	}
	if setup.usesDHCP {
		p.startDHCP(t)
		t.Cleanup(func() { p.stopDHCP() })
		stages = append(stages, stage{"lost lease", p.testLostLease}, stage{"late address at boot", p.testLateAddress})
	}
	runStages(t, append(stages, stage{"removal", p.testRemoval}))
}

const publicAddress = "203.0.113.5"

func (p *managedPair) makeNetworks(t *testing.T) {
	product.Must(t, shell(t.Context(), "", `for name; do ip link add "$name" up type bridge; done`,
		publicSwitch, managementSwitch, trunkSwitch))
	if p.ports[0].bridge == trunkSwitch {
		product.Must(t, shell(t.Context(), "", `ip link add link "$1" name vlan77 master "$2" up type vlan id 77`, trunkSwitch, bridge))
	}
	p.router = netns.New(t)
	plugged := make(chan error)
	product.Must(t, p.router.Do(func() error {
		threadID := syscall.Gettid() // names the router's namespace
		go func() {                  // A new goroutine runs in the test's own namespace.
			plugged <- shell(t.Context(), "", `ip link add router master "$1" up type veth peer name eth0 netns "$2"`,
				publicSwitch, strconv.Itoa(threadID))
		}()
		return <-plugged
	}))
	// The client's address is outside the pool's network, so only the hosts' routing table 100 leads back to it.
	out, err := p.router.Shell(`set -e; ip link set eth0 up; ip address add 203.0.113.1/28 dev eth0; ip address add 198.51.100.7/32 dev lo
		ip route add ` + publicAddress + ` dev eth0 src 198.51.100.7`)
	if err != nil {
		t.Fatal(err, out)
	}
}

func (p *managedPair) prepareHost(t *testing.T, h *host) {
	h.ports = p.ports
	// Debian's installer maps the host's own name to 127.0.1.1.
	partner := map[string]string{"edge1": "10.77.0.12 edge2", "edge2": "10.77.0.11 edge1"}[h.name]
	h.write(t, "/etc/hosts", "127.0.0.1 localhost\n127.0.1.1 "+h.name+"\n"+partner+"\n")
	h.write(t, "/etc/nftables.conf", "table inet own {\n chain input {\n  type filter hook input priority 0\n  tcp dport 23 drop\n }\n}\n")
	p.writeFiles(t, h)
	product.Must(t, shell(t.Context(), "", `systemctl --quiet --root="$1" enable nftables "$2"`, h.root, p.unit))
}

const leaseTime = 20 * time.Second

func (p *managedPair) startDHCP(t *testing.T) {
	settings := fmt.Sprintf("interface %s\nstart 10.77.0.200\nend 10.77.0.201\nlease_file /dev/null\nmin_lease 1\n"+
		"option lease %.0f\noption subnet 255.255.255.0\noption router %s\n", bridge, leaseTime.Seconds(), serverAddress)
	for _, h := range p.hosts {
		mac := strings.TrimSpace(h.mustRun(t, "cat /sys/class/net/"+p.lan+"/address"))
		settings += fmt.Sprintf("static_lease %s %s\n", mac, h.address)
	}
	path := filepath.Join(p.lab.dir, "udhcpd.conf")
	product.Must(t, os.WriteFile(path, []byte(settings), 0o600))
	server := exec.CommandContext(context.WithoutCancel(t.Context()), "busybox", "udhcpd", "-f", path) // outlives a subtest
	product.Must(t, server.Start())
	p.stopDHCP = func() {
		_ = server.Process.Kill() // Wait reports nothing but this signal.
		_ = server.Wait()
	}
}

func (p *managedPair) logNetworkAfterFailure(t *testing.T) {
	if !t.Failed() {
		return
	}
	for _, h := range p.hosts {
		out, _ := h.run(context.WithoutCancel(t.Context()), "sh", "-c",
			"ip -brief address; ip rule; ip -4 route show table all; headgate status; journalctl --no-pager -n 40 -u nftables -u "+p.unit)
		t.Logf("network of %s:\n%s", h.name, out)
	}
}

const publicManifests = `
apiVersion: v1
kind: Service
metadata: {namespace: default, name: public}
spec:
  type: LoadBalancer
  loadBalancerClass: headgate.io/load-balancer
  loadBalancerIP: ` + publicAddress + `
  ports: [{port: 80}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {namespace: default, name: public-1, labels: {kubernetes.io/service-name: public}}
addressType: IPv4
ports: [{name: "", port: 8080}]
endpoints: [{addresses: [` + backendAddress + `]}]
`

func (p *managedPair) testInstall(t *testing.T) {
	for i, h := range p.hosts {
		if p.afterBoot != nil {
			h.mustRun(t, p.afterBoot(t, h))
		}
		h.awaitOutput(t, "ip -brief address show "+p.lan, h.address+"/24")
		h.mustRun(t, "dpkg -i /repo/"+filepath.Base(p.lab.deb(newVersion)))
		if i == 0 {
			h.mustRun(t, "headgate gossip genkey --out /etc/headgate/gossip.key")
		}
		h.write(t, "/etc/headgate/gossip.key", p.hosts[0].read(t, "/etc/headgate/gossip.key"))
		h.write(t, "/etc/headgate/manifests/all.yaml", shopManifests+"---"+publicManifests)
		h.write(t, "/etc/headgate/headgate.yaml", fmt.Sprintf(`manifests: [/etc/headgate/manifests]
gossip: {members: [edge1, edge2]}
vip: {interface: %s, addresses: [%s], priority: %d, preemptDelay: 1s}
loadBalancer: {pools: [{name: public, interface: eth1, addresses: [203.0.113.2-203.0.113.14]}]}
`, p.lan, p.vip, 150-50*i))
		h.mustRun(t, "chmod 0640 /etc/headgate/gossip.key && systemctl enable --now headgate")
	}
	p.awaitHealthy(t)
}

// awaitHealthy waits until each host has its address, its firewall and no fault, and until the VIP and the pool serve.
func (p *managedPair) awaitHealthy(t *testing.T) {
	t.Helper()
	began := time.Now()
	for _, h := range p.hosts {
		h.awaitOutput(t, "ip -brief address show "+p.lan, h.address+"/24")
		h.awaitOutput(t, "ip route show table 100", "default via 203.0.113.1")
		h.mustRun(t, "systemctl is-active nftables && nft list table inet own")
	}
	p.hosts[0].awaitOutput(t, "ip -brief address show "+p.lan, sharedAddress+"/")
	for _, h := range p.hosts {
		h.awaitOutput(t, "headgate vip status >&2 && headgate gossip status", h.address+":7946")
	}
	p.awaitBothServe(t, bootTimeout)
	t.Logf("healthy after %s", time.Since(began).Round(100*time.Millisecond))
}

func (p *managedPair) awaitBothServe(t *testing.T, timeout time.Duration) {
	t.Helper()
	awaitServing(t, sharedAddress, timeout)
	client := &http.Client{Timeout: time.Second, Transport: &http.Transport{DialContext: p.router.Dial, DisableKeepAlives: true}}
	product.Within(t, timeout, func() error { return load.Get(t.Context(), client, "http://"+publicAddress+"/").Expect(backendBody) })
}

func setCables(t *testing.T, state string, hosts ...*host) {
	t.Helper()
	for _, h := range hosts {
		for _, port := range h.ports {
			product.Must(t, shell(t.Context(), "", `ip link set "$1" "$2"`, h.switchPort(port), state))
		}
	}
}

func (p *managedPair) testSwitchReboot(t *testing.T) {
	setCables(t, "down", p.hosts[:]...)
	time.Sleep(25 * time.Second) // NetworkManager gives an interface up after 6 s, and headgate looks at it every 10 s.
	setCables(t, "up", p.hosts[:]...)
	p.awaitHealthy(t)
}

func (p *managedPair) testNetworkRestart(t *testing.T) {
	for _, h := range p.hosts {
		h.mustRun(t, "systemctl restart "+p.unit)
	}
	p.awaitHealthy(t)
}

// After the drain, the standby keeps the VIP on lo. Both hosts save their firewall then, while they have all of headgate's tables.
func (p *managedPair) testFailoverAfterDrain(t *testing.T) {
	p.hosts[0].mustRun(t, "headgate drain && headgate undrain")
	p.awaitHealthy(t)
	p.hosts[1].awaitOutput(t, "ip -brief address show lo", sharedAddress)
	for _, h := range p.hosts {
		h.mustRun(t, "(echo flush ruleset; nft list ruleset) >/etc/nftables.conf && "+
			"grep -q headgate_flows /etc/nftables.conf && grep -q headgate_services /etc/nftables.conf")
	}
	setCables(t, "down", p.hosts[0])
	began := time.Now()
	eventually(t, failoverTimeout, "the VIP at the standby", func() bool {
		return strings.Contains(p.hosts[1].mustRun(t, "ip -brief address show "+p.lan), sharedAddress+"/")
	})
	p.awaitBothServe(t, failoverTimeout)
	t.Logf("served again after %s", time.Since(began).Round(time.Millisecond))
	setCables(t, "up", p.hosts[0])
	p.awaitHealthy(t)
}

func (p *managedPair) testReboot(t *testing.T) {
	for _, h := range p.hosts {
		h.reboot(t, p.lab)
		p.awaitHealthy(t)
	}
}

func (p *managedPair) assertStaysBare(t *testing.T, hosts ...*host) {
	t.Helper()
	for _, h := range hosts {
		h.awaitOutput(t, "headgate status || true", "rm /var/lib/headgate/interfaces.json")
	}
	time.Sleep(11 * time.Second) // longer than headgate takes to look at an interface again
	for _, h := range hosts {
		if addresses := h.mustRun(t, "ip -4 -brief address show "+p.lan); addresses != "" {
			t.Errorf("%s has %s", h.name, addresses)
		}
	}
}

func (p *managedPair) testLostLease(t *testing.T) {
	p.stopDHCP()
	p.assertStaysBare(t, p.hosts[:]...)
	p.startDHCP(t)
	p.awaitHealthy(t)
}

// Until its address arrives, the host reaches its partner only by a default route, if at all.
func (p *managedPair) testLateAddress(t *testing.T) {
	h := p.hosts[0]
	p.stopDHCP()
	h.reboot(t, p.lab)
	p.assertStaysBare(t, h)
	p.startDHCP(t)
	p.awaitHealthy(t)
	if restarts := h.mustRun(t, "systemctl show --value -p NRestarts headgate-vip"); restarts != "0\n" {
		t.Errorf("systemd has restarted the VIP process: %s", restarts)
	}
}

func (p *managedPair) testRemoval(t *testing.T) {
	for _, h := range p.hosts {
		left := h.mustRun(t, "dpkg --remove headgate >/dev/null && nft list tables && ip -brief address && ip rule")
		for _, gone := range []string{"headgate", sharedAddress, publicAddress, "fwmark"} {
			if strings.Contains(left, gone) || !strings.Contains(left, h.address) {
				t.Fatalf("%s is left with:\n%s", h.name, left)
			}
		}
	}
}
