package boot

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"

	"headgate/bench/load"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

const (
	routerAddress      = "10.77.0.254"   // the BGP peer in headgate.yaml
	otherRouterAddress = "10.77.0.253"   // the BGP peer in metalLBObjects
	metalLBAddress     = "198.51.100.17" // the LoadBalancer Service in metalLBObjects
)

// bgpSettings is appended to headgate.yaml. The peer "tor" is the test's router. "from: all" makes every healthy host announce the
// addresses. The timeouts are long, so that a busy machine does not make a host look dead.
const bgpSettings = `bgp:
  asn: 64512
  peers:
  - name: tor
    address: ` + routerAddress + `
    asn: 64500
    passwordFile: /etc/headgate/bgp.password
    holdTime: 90s
    bfd: true
    bfdInterval: 200ms
    bfdMultiplier: 50
  advertisements: [{from: all, communities: ["64512:100"]}]
`

// TestBGP moves two running hosts from ARP to BGP, and then tests restarts, reloads and failures. The hosts start on an earlier release,
// and are upgraded to the working tree. Clients connect through a router throughout.
func TestBGP(t *testing.T) {
	skipUnlessVariants(t, "the tests of test/system/bgp")
	if runInOwnProcess(t) {
		return
	}
	l := currentLab()
	l.indexRepository(t)
	p := &pair{lab: l, pod: startBackend(t), hosts: [2]*host{newHost(t, l, "edge17", 37), newHost(t, l, "edge18", 38)}}
	startUDPEcho(t) // the backend of the LoadBalancer Service's UDP port
	router := p.startRouter(t, viplab.BIRD, routerAddress, sharedAddress, balancerAddress, gatewayAddress)
	p.configure(t, oldVersion)
	runStages(t, []stage{
		{"the release serves", p.testOldReleaseServes},
		{"beside a host of the release", func(t *testing.T) { p.testBGPOnOneHost(t, router) }},
		{"the second host", p.testBGPOnSecondHost},
		{"restarts", p.testUnitRestarts},
		{"upgrades", func(t *testing.T) {
			for _, h := range p.hosts {
				p.installUnderLoad(t, h, withoutDrain, newVersion)
			}
		}},
		{"open connections are rehashed", p.testConnectionsSurviveRehash},
		{"reload", p.testBGPReload},
		{"kill -9 and reboot", p.testKillAndReboot},
		{"the objects of MetalLB", p.testMetalLBObjects},
		{"removal", p.testRemoval},
	})
}

// startRouter starts a BGP router on the hosts' network, with both hosts as neighbors.
// The test process sends its packets for routedAddresses through that router.
func (p *pair) startRouter(t *testing.T, software viplab.Software, address string, routedAddresses ...string) *viplab.Router {
	router, bridgePort := viplab.NewRouter(t, software), "to-"+string(software)
	netns.Veth(t,
		netns.End{Namespace: router.Namespace, Interface: "eth0"},
		netns.End{Namespace: router.Namespace, Interface: bridgePort})
	testNamespace, err := os.Open("/proc/thread-self/ns/net") // not /proc/self: the main thread may be in another network namespace
	product.Must(t, err)
	moveErr := router.Namespace.Netlink().LinkSetNsFd(router.Namespace.Link(t, bridgePort), int(testNamespace.Fd()))
	product.Must(t, errors.Join(moveErr, testNamespace.Close()))
	router.Namespace.AddAddress(t, "eth0", netip.MustParsePrefix(address+"/24"))
	// The router and the hosts are on one network. Keep the router from telling the test process to bypass it.
	for _, iface := range []string{"all", "eth0"} {
		router.Namespace.Sysctl(t, "net/ipv4/conf/"+iface+"/send_redirects", "0")
	}
	product.Must(t, shell(t.Context(), "", `ip link set "$2" master "$1" up; for a in "${@:4}"; do ip route add "$a" via "$3"; done`,
		append([]string{bridge, bridgePort, address}, routedAddresses...)...))
	for _, h := range p.hosts {
		router.Neighbors = append(router.Neighbors, viplab.Neighbor{
			Address: netip.MustParseAddr(h.address), ASN: viplab.HostASN, Password: "sesame", BFD: true,
		})
	}
	router.Start(t)
	return router
}

func awaitNextHops(t *testing.T, router *viplab.Router, address string, hosts ...*host) {
	t.Helper()
	product.Within(t, bootTimeout, func() error {
		hops := router.NextHops(t, netip.MustParseAddr(address))
		if !slices.EqualFunc(hops, hosts, func(a netip.Addr, h *host) bool { return a.String() == h.address }) {
			return fmt.Errorf("the router sends %s to %v, want %d hosts\n%s", address, hops, len(hosts), router.Tail())
		}
		return nil
	})
}

func (p *pair) awaitAnnouncedBy(t *testing.T, hosts ...*host) {
	t.Helper()
	for _, address := range []string{sharedAddress, balancerAddress, gatewayAddress} {
		awaitNextHops(t, p.router, address, hosts...)
	}
}

func (p *pair) awaitSessionsAndRoutes(t *testing.T) {
	t.Helper()
	for _, h := range p.hosts {
		h.awaitOutput(t, "headgate vip status && headgate bgp status", "established")
	}
	p.awaitAnnouncedBy(t, p.hosts[:]...)
}

func (h *host) awaitOutput(t *testing.T, script, want string) {
	t.Helper()
	product.Within(t, bootTimeout, func() error {
		if out, err := h.run(t.Context(), "sh", "-c", script); err != nil || !strings.Contains(out, want) {
			time.Sleep(100 * time.Millisecond) // leaves CPU time for the host
			return fmt.Errorf("%s: %s: want %q, got %w\n%s", h.name, script, want, err, out)
		}
		return nil
	})
}

func (h *host) upgradeAndEnableBGP(t *testing.T) {
	h.mustRun(t, "export DEBIAN_FRONTEND=noninteractive; "+installCommand(newVersion)+" </dev/null 2>&1")
	h.assertRunsVersion(t, newVersion)
	h.enableBGP(t)
}

// enableBGP follows the steps in docs/operations/bgp.md.
func (h *host) enableBGP(t *testing.T) {
	h.mustRun(t, "cd /etc/headgate && echo sesame >bgp.password && chgrp headgate bgp.password && chmod 0640 bgp.password")
	h.write(t, configFile, h.read(t, configFile)+bgpSettings)
	h.mustRun(t, "systemctl restart headgate-vip headgate")
}

// testBGPOnOneHost switches hosts[1] to BGP, while hosts[0] keeps the earlier release and ARP. The router prefers the BGP route. That
// breaks the connections to the older host, so the switch itself runs without client load.
func (p *pair) testBGPOnOneHost(t *testing.T, router *viplab.Router) {
	older, newer := p.hosts[0], p.hosts[1]
	newer.upgradeAndEnableBGP(t)
	p.router = router // from now on, the pair's helpers expect BGP
	p.awaitAnnouncedBy(t, newer)
	p.awaitPoolServedBy(t, newer)
	assertNoLossDuring(t, sharedAddress, "a restart of the older host's VIP process", func() {
		older.mustRun(t, "systemctl restart headgate-vip")
		eventually(t, bootTimeout, "the older host has the VIP", func() bool { return older.hasVIP(t) })
	})
	older.awaitOutput(t, "headgate gossip status", newer.name)
	newer.awaitOutput(t, "headgate bgp status", "established")
	p.awaitAnnouncedBy(t, newer)
}

func (p *pair) testBGPOnSecondHost(t *testing.T) {
	assertNoLossDuring(t, sharedAddress, "the upgrade and join of the second host", func() {
		p.hosts[0].upgradeAndEnableBGP(t)
		p.awaitSessionsAndRoutes(t)
	})
	for _, h := range p.hosts {
		h.awaitOutput(t, "headgate doctor", "tor") // the report must name the BGP peer
	}
}

func (p *pair) testUnitRestarts(t *testing.T) {
	for _, h := range p.hosts {
		stopAndCheckLoad := p.startTCPLoad(t)
		assertNoLossDuring(t, sharedAddress, "restarts on "+h.name, func() {
			for _, unit := range []string{"headgate", "headgate-vip", "headgate-stream"} {
				h.mustRun(t, "systemctl restart "+unit+" && headgate status --wait")
				p.awaitSessionsAndRoutes(t)
			}
		})
		stopAndCheckLoad()
	}
	assertNoLossDuring(t, sharedAddress, "a restart of the proxy", func() {
		p.hosts[0].mustRun(t, "systemctl restart headgate-proxy && headgate status --wait")
		p.awaitSessionsAndRoutes(t)
	})
}

// testConnectionsSurviveRehash opens connections of each protocol to the first host. It then changes the router's next hops, so that the
// router rehashes the connections and sends their packets to the second host. The connections must keep working, because the second host
// forwards the packets to the first.
func (p *pair) testConnectionsSurviveRehash(t *testing.T) {
	first, second := p.hosts[0], p.hosts[1]
	probes := map[string]func() error{}
	hasHTTP3 := strings.Contains(first.mustRun(t, "nginx -V"), "http_v3_module")
	if hasHTTP3 {
		for _, h := range p.hosts {
			h.write(t, configFile, h.read(t, configFile)+"listeners: {http3: true}\n")
			h.mustRun(t, "headgate reload && headgate status --wait")
		}
	}
	// Drain the second host, so that all connections are opened to the first.
	second.mustRun(t, "headgate drain --wait 0s")
	p.awaitAnnouncedBy(t, first)
	probes["WebSocket"] = openWebSocket(t)
	if hasHTTP3 {
		probes["HTTP/3"] = openHTTP3(t)
	} else {
		t.Log("this nginx has no HTTP/3; that of Debian 13 has it")
	}
	probeConnections := func(when string) {
		t.Helper()
		for name, probe := range probes {
			if err := probe(); err != nil {
				t.Errorf("%s, %s: %v", when, name, err)
			}
		}
	}
	probeConnections("at first")
	// Also start a request on each of these data paths, where "kernel" is the kernel's TCP forwarding. The backend keeps them open.
	heldRequests := p.holdRequests(t, "kernel", "HTTP", "h2c", "TLS")
	second.mustRun(t, "headgate undrain")
	p.awaitAnnouncedBy(t, first, second)
	probeConnections("after a join")
	first.mustRun(t, "headgate drain --wait 0s")
	p.awaitAnnouncedBy(t, second)
	probeConnections("after a drain")
	second.mustRun(t, "systemctl restart headgate-vip")
	p.awaitAnnouncedBy(t, second)
	probeConnections("after a restart of the host that forwards the packets")
	p.finishHeldRequests(t, heldRequests)
	first.mustRun(t, "headgate undrain")
	p.awaitSessionsAndRoutes(t)
}

// payloadBytes is large enough to need several packets.
const payloadBytes = 20_000

func openWebSocket(t *testing.T) (probe func() error) {
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", net.JoinHostPort(sharedAddress, "80"))
	product.Must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	product.Must(t, errors.Join(conn.SetDeadline(time.Now().Add(5*bootTimeout)), load.Upgrade(conn, hostName)))
	return func() error { return load.Echo(conn, make([]byte, payloadBytes)) }
}

// openHTTP3 opens a QUIC connection. The returned function sends a request over it, and never reconnects.
func openHTTP3(t *testing.T) (probe func() error) {
	config := &tls.Config{ServerName: hostName, NextProtos: []string{http3.NextProtoH3}, InsecureSkipVerify: true}
	conn, err := quic.DialAddr(t.Context(), net.JoinHostPort(sharedAddress, "443"), config, &quic.Config{KeepAlivePeriod: time.Second})
	product.Must(t, err)
	t.Cleanup(func() { _ = conn.CloseWithError(0, "") })
	request := httpclient.Request{
		Method: http.MethodPost, URL: "https://" + hostName + "/", Body: strings.Repeat("x", payloadBytes),
		Via: new(http3.Transport).NewClientConn(conn),
	}
	return func() error {
		got := httpclient.Client{Timeout: bootTimeout}.Do(t.Context(), request)
		if got.Err != nil || got.Body != backendBody {
			return fmt.Errorf("over HTTP/3: %+v", got)
		}
		return nil
	}
}

func awaitRouteDetail(t *testing.T, router *viplab.Router, prefix, want string) {
	t.Helper()
	product.AwaitText(t, want, func() string { return router.Show(t, netip.MustParsePrefix(prefix)) })
}

// testBGPReload makes valid and invalid changes to the BGP settings of one host, and reloads them. headgate-vip must not restart.
func (p *pair) testBGPReload(t *testing.T) {
	h := p.hosts[0]
	pid, originalConfig := h.mainPID(t, "headgate-vip"), h.read(t, configFile)
	// editOriginal writes the original configuration with one replacement, so it also undoes the previous edit.
	editOriginal := func(old, replacement string) {
		h.write(t, configFile, strings.Replace(originalConfig, old, replacement, 1))
	}
	stopAndCheckLoad := p.startTCPLoad(t)
	defer stopAndCheckLoad()
	assertNoLossDuring(t, sharedAddress, "reloads", func() {
		editOriginal("64512:100", "64512:200")
		h.mustRun(t, "systemctl reload headgate")
		awaitRouteDetail(t, p.router, sharedAddress+"/32", "(64512,200)")
		h.awaitOutput(t, "headgate bgp status -o json", `"drops": 0`) // The new community must not have interrupted the session.

		editOriginal("asn: 64500", "asn: 0")
		if out := h.mustFail(t, "headgate reload"); !strings.Contains(out, "bgp.peers[0]") {
			t.Errorf("a peer without an ASN: %s", out)
		}
		// With "from: owner", only one host would announce each VIP. That change needs a restart, so both hosts must keep announcing.
		editOriginal("from: all", "from: owner")
		h.awaitOutput(t, "headgate reload || true", "restart headgate-vip")
		h.awaitOutput(t, "! headgate bgp status", "restart headgate-vip")
		p.awaitAnnouncedBy(t, p.hosts[:]...)

		// Restore the original file. That needs no reload, because the last edit was never applied.
		h.write(t, configFile, originalConfig)
		p.awaitSessionsAndRoutes(t)
		// With a wrong password, the first host loses its session, and only the second host announces the VIPs.
		if out := h.mustRun(t, "echo other >/etc/headgate/bgp.password && headgate reload"); !strings.Contains(out, "bgp.peers[0].passwordFile") {
			t.Errorf("the reload does not name the new password: %s", out)
		}
		p.awaitAnnouncedBy(t, p.hosts[1])
		h.awaitOutput(t, "headgate bgp status || true", "WrongPassword")
		h.mustRun(t, "echo sesame >/etc/headgate/bgp.password && headgate reload")
		p.awaitSessionsAndRoutes(t)

		editOriginal("holdTime: 90s", "holdTime: 93s")
		h.mustRun(t, "headgate reload")
		h.awaitOutput(t, "headgate bgp status -o json", `"holdSeconds": 93`)
		p.awaitSessionsAndRoutes(t)
	})
	if now := h.mainPID(t, "headgate-vip"); now != pid {
		t.Errorf("the VIP process was restarted: PID %s, before %s", now, pid)
	}
}

// testKillAndReboot checks that the kernel keeps serving the VIPs when headgate-vip is killed.
// It then reboots the host, which may break only the connections that were open through that host.
func (p *pair) testKillAndReboot(t *testing.T) {
	h := p.hosts[0]
	assertNoLossDuring(t, sharedAddress, "kill -9 of a VIP process", func() {
		pid := h.mainPID(t, "headgate-vip")
		h.mustRun(t, "systemctl kill --signal=KILL --kill-who=main headgate-vip")
		eventually(t, bootTimeout, "another VIP process", func() bool { return h.mainPID(t, "headgate-vip") != pid })
		p.awaitSessionsAndRoutes(t)
	})
	p.testOwnerReboot(t)
}

const metalLBObjects = `
apiVersion: v1
kind: Secret
metadata: {namespace: metallb-system, name: spine}
type: kubernetes.io/basic-auth
stringData: {password: sesame}
---
apiVersion: metallb.io/v1beta1
kind: BFDProfile
metadata: {namespace: metallb-system, name: patient}
spec: {receiveInterval: 200, transmitInterval: 200, detectMultiplier: 60}
---
apiVersion: metallb.io/v1beta2
kind: BGPPeer
metadata: {namespace: metallb-system, name: spine}
spec:
  myASN: 64512
  peerASN: 64500
  peerAddress: ` + otherRouterAddress + `
  holdTime: 90s
  bfdProfile: patient
  passwordSecret: {name: spine}
---
apiVersion: metallb.io/v1beta1
kind: Community
metadata: {namespace: metallb-system, name: names}
spec: {communities: [{name: site, value: "%s"}]}
---
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {namespace: metallb-system, name: public}
spec: {addresses: [198.51.100.16/28]}
---
apiVersion: metallb.io/v1beta1
kind: BGPAdvertisement
metadata: {namespace: metallb-system, name: public}
spec: {ipAddressPools: [public], peers: [spine], communities: [site]}
---
apiVersion: v1
kind: Service
metadata: {namespace: default, name: public, annotations: {metallb.io/loadBalancerIPs: ` + metalLBAddress + `}}
spec: {type: LoadBalancer, loadBalancerClass: headgate.io/load-balancer, ports: [{name: t, port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {namespace: default, name: public-1, labels: {kubernetes.io/service-name: public}}
addressType: IPv4
ports: [{name: t, port: 8080}]
endpoints: [{addresses: [` + backendAddress + `]}]
`

// testMetalLBObjects configures a second router only through MetalLB's custom resources. The hosts must open a session with a password
// and BFD, and announce a route with a community. Deleting the resources must end the session and withdraw the route.
func (p *pair) testMetalLBObjects(t *testing.T) {
	const file = "/etc/headgate/manifests/metallb.yaml"
	spineRouter := p.startRouter(t, viplab.FRR, otherRouterAddress, metalLBAddress)
	for _, h := range p.hosts {
		h.write(t, configFile, strings.Replace(h.read(t, configFile), "loadBalancer: {", "loadBalancer: {metallbNamespace: metallb-system, ", 1))
		h.write(t, file, fmt.Sprintf(metalLBObjects, "64512:7"))
		h.mustRun(t, "systemctl restart headgate")
	}
	awaitNextHops(t, spineRouter, metalLBAddress, p.hosts[:]...)
	awaitNextHops(t, p.router, metalLBAddress) // The first router must get no route to this address.
	awaitRouteDetail(t, spineRouter, metalLBAddress+"/32", "64512:7")
	for _, h := range p.hosts {
		h.awaitOutput(t, "headgate bgp status -o json", `"bfdDetectionMillis": 12000`) // the BFDProfile's 60 × 200 ms
	}
	awaitServing(t, metalLBAddress, bootTimeout)
	assertNoLossDuring(t, metalLBAddress, "a new community, and a restart without the daemon", func() {
		for _, h := range p.hosts {
			h.write(t, file, fmt.Sprintf(metalLBObjects, "64512:8"))
		}
		awaitRouteDetail(t, spineRouter, metalLBAddress+"/32", "64512:8")
		p.hosts[0].mustRun(t, "systemctl stop headgate && systemctl restart headgate-vip")
		// headgate-vip restores the session from the objects that it has stored.
		p.hosts[0].awaitOutput(t, "headgate bgp status -o json", `"bfdDetectionMillis": 12000`)
		awaitNextHops(t, spineRouter, metalLBAddress, p.hosts[1]) // a host without its daemon announces nothing
		p.hosts[0].mustRun(t, "systemctl start headgate")
		awaitNextHops(t, spineRouter, metalLBAddress, p.hosts[:]...)
	})
	for _, h := range p.hosts {
		h.mustRun(t, "rm "+file)
		h.awaitOutput(t, "! headgate bgp status | grep spine", "")
	}
	awaitNextHops(t, spineRouter, metalLBAddress)
	p.awaitSessionsAndRoutes(t)
}
