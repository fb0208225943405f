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

// The routers on the hosts' Ethernet. Only the objects of MetalLB name the second one.
const (
	routerAddress      = "10.77.0.254"
	otherRouterAddress = "10.77.0.253"
	metalLBAddress     = "198.51.100.17"
)

// bgpSettings take no host for dead that a busy machine only delays.
const bgpSettings = `bgp:
  asn: 64512
  peers: [{name: tor, address: ` + routerAddress + `, asn: 64500, passwordFile: /etc/headgate/bgp.password, holdTime: 90s, bfd: true, bfdInterval: 200ms, bfdMultiplier: 50}]
  advertisements: [{from: all, communities: ["64512:100"]}]
`

// TestBGP takes two hosts from a release and ARP to this tree and BGP. The clients are behind a router from the start.
func TestBGP(t *testing.T) {
	variantOf(t, "the tests of test/system/bgp")
	if *release == "0.1" || *release == "0.2" && !kernelSince(t, 6, 5) {
		t.Skip("it begins with TCP services: 0.1 has none, and 0.2 has none on Linux before 6.5")
	}
	if runApart(t) {
		return
	}
	l := theLab()
	l.index(t)
	p := &pair{lab: l, pod: startBackend(t), hosts: [2]*host{newHost(t, l, "edge17", 37), newHost(t, l, "edge18", 38)}}
	startUDPEcho(t)
	router := p.startRouter(t, viplab.BIRD, routerAddress, sharedAddress, balancerAddress, gatewayAddress)
	p.configure(t, oldVersion)
	runStages(t, []stage{
		{"the release serves", p.releaseServes},
		{"beside a host of the release", func(t *testing.T) { p.besideTheRelease(t, router) }},
		{"the second host", p.secondHost},
		{"restarts", p.restartUnits},
		{"upgrades", func(t *testing.T) {
			for _, h := range p.hosts {
				p.upgrade(t, h, installNew()+" --reinstall && headgate status --wait")
			}
		}},
		{"open connections are rehashed", p.rehash},
		{"reload", p.reloadBGP},
		{"kill -9 and reboot", p.killAndReboot},
		{"the objects of MetalLB", p.metalLB},
		{"removal", p.removed},
	})
}

// startRouter puts a router on the bridge, and sends the test's packets for these addresses through it. It expects both hosts.
func (p *pair) startRouter(t *testing.T, software viplab.Software, address string, behind ...string) *viplab.Router {
	r, port := viplab.NewRouter(t, software), "to-"+string(software)
	netns.Veth(t, netns.End{Namespace: r.Namespace, Interface: "eth0"}, netns.End{Namespace: r.Namespace, Interface: port})
	here, err := os.Open("/proc/thread-self/ns/net") // the main thread may be in another one
	product.Must(t, err)
	product.Must(t, errors.Join(r.Namespace.Netlink().LinkSetNsFd(r.Namespace.Link(t, port), int(here.Fd())), here.Close()))
	r.Namespace.AddAddress(t, "eth0", netip.MustParsePrefix(address+"/24"))
	for _, iface := range []string{"all", "eth0"} {
		r.Namespace.Sysctl(t, "net/ipv4/conf/"+iface+"/send_redirects", "0")
	}
	product.Must(t, shell(t.Context(), "", `ip link set "$2" master "$1" up; for a in "${@:4}"; do ip route add "$a" via "$3"; done`,
		append([]string{bridge, port, address}, behind...)...))
	for _, h := range p.hosts {
		r.Neighbors = append(r.Neighbors, viplab.Neighbor{Address: netip.MustParseAddr(h.address), ASN: viplab.HostASN, Password: "sesame", BFD: true})
	}
	r.Start(t)
	return r
}

// routes waits until a router sends an address to exactly these hosts.
func routes(t *testing.T, r *viplab.Router, address string, hosts ...*host) {
	t.Helper()
	product.Within(t, bootLimit, func() error {
		hops := r.NextHops(t, netip.MustParseAddr(address))
		if !slices.EqualFunc(hops, hosts, func(a netip.Addr, h *host) bool { return a.String() == h.address }) {
			return fmt.Errorf("the router sends %s to %v, want %d hosts\n%s", address, hops, len(hosts), r.Tail())
		}
		return nil
	})
}

// announcedBy is routes for the VIP and the pool.
func (p *pair) announcedBy(t *testing.T, hosts ...*host) {
	t.Helper()
	for _, address := range []string{sharedAddress, balancerAddress, gatewayAddress} {
		routes(t, p.router, address, hosts...)
	}
}

// allAnnounce is what settled means with BGP.
func (p *pair) allAnnounce(t *testing.T) {
	t.Helper()
	for _, h := range p.hosts {
		h.says(t, "headgate vip status && headgate bgp status", "established")
	}
	p.announcedBy(t, p.hosts[:]...)
}

// says repeats a script until it succeeds and prints a text.
func (h *host) says(t *testing.T, script, want string) {
	t.Helper()
	product.Within(t, bootLimit, func() error {
		if out, err := h.run(t.Context(), "sh", "-c", script); err != nil || !strings.Contains(out, want) {
			time.Sleep(100 * time.Millisecond) // as in eventually
			return fmt.Errorf("%s: %s: want %q, got %w\n%s", h.name, script, want, err, out)
		}
		return nil
	})
}

// turnOnBGP upgrades a host, and does what docs/howto/bgp.md says.
func (h *host) turnOnBGP(t *testing.T) {
	h.must(t, "export DEBIAN_FRONTEND=noninteractive; "+installNew()+" </dev/null 2>&1")
	h.runsOnly(t, newVersion)
	h.must(t, "cd /etc/headgate && echo sesame >bgp.password && chgrp headgate bgp.password && chmod 0640 bgp.password")
	h.write(t, configFile, h.read(t, configFile)+bgpSettings)
	h.must(t, "systemctl restart headgate-vip headgate")
}

// besideTheRelease: the router prefers the route, and the older host keeps the addresses by ARP. Its connections are cut, so there is no load.
func (p *pair) besideTheRelease(t *testing.T, router *viplab.Router) {
	older, newer := p.hosts[0], p.hosts[1]
	newer.turnOnBGP(t)
	p.router = router
	p.announcedBy(t, newer)
	p.servesPool(t, newer)
	during(t, sharedAddress, "a restart of the older host's VIP process", func() {
		older.must(t, "systemctl restart headgate-vip")
		eventually(t, bootLimit, "the older host has the VIP", func() bool { return older.has(t) })
	})
	older.says(t, "headgate gossip status", newer.name)
	newer.says(t, "headgate bgp status", "established")
	p.announcedBy(t, newer)
}

func (p *pair) secondHost(t *testing.T) {
	during(t, sharedAddress, "the upgrade and join of the second host", func() {
		p.hosts[0].turnOnBGP(t)
		p.allAnnounce(t)
	})
	for _, h := range p.hosts {
		h.says(t, "headgate doctor", "tor")
	}
}

// restartUnits drains no host.
func (p *pair) restartUnits(t *testing.T) {
	for _, h := range p.hosts {
		done := p.underTCPLoad(t)
		during(t, sharedAddress, "restarts on "+h.name, func() {
			for _, unit := range []string{"headgate", "headgate-vip", "headgate-stream"} {
				h.must(t, "systemctl restart "+unit+" && headgate status --wait")
				p.allAnnounce(t)
			}
		})
		done()
	}
	during(t, sharedAddress, "a restart of the proxy", func() {
		p.hosts[0].must(t, "systemctl restart headgate-proxy && headgate status --wait")
		p.allAnnounce(t)
	})
}

// rehash opens connections of each kind at one host, and then has the router send all their packets to the other one.
func (p *pair) rehash(t *testing.T) {
	first, second := p.hosts[0], p.hosts[1]
	uses := map[string]func() error{}
	hasHTTP3 := strings.Contains(first.must(t, "nginx -V"), "http_v3_module")
	for _, h := range p.hosts {
		if hasHTTP3 {
			h.write(t, configFile, h.read(t, configFile)+"listeners: {http3: true}\n")
			h.must(t, "headgate reload && headgate status --wait")
		}
	}
	second.must(t, "headgate drain --wait 0s")
	p.announcedBy(t, first)
	uses["WebSocket"] = openWebSocket(t)
	if hasHTTP3 {
		uses["HTTP/3"] = openHTTP3(t)
	} else {
		t.Log("this nginx has no HTTP/3; that of Debian 13 has it")
	}
	use := func(when string) {
		t.Helper()
		for name, f := range uses {
			if err := f(); err != nil {
				t.Errorf("%s, %s: %v", when, name, err)
			}
		}
	}
	use("at first")
	open := p.hold(t, "kernel", "HTTP", "h2c", "TLS")
	second.must(t, "headgate undrain")
	p.announcedBy(t, first, second)
	use("after a join")
	first.must(t, "headgate drain --wait 0s")
	p.announcedBy(t, second)
	use("after a drain")
	second.must(t, "systemctl restart headgate-vip")
	p.announcedBy(t, second)
	use("after a restart of the host that passes it on")
	p.finish(t, open)
	first.must(t, "headgate undrain")
	p.allAnnounce(t)
}

// bulk fills several packets.
const bulk = 20_000

func openWebSocket(t *testing.T) (use func() error) {
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", net.JoinHostPort(sharedAddress, "80"))
	product.Must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	product.Must(t, errors.Join(conn.SetDeadline(time.Now().Add(5*bootLimit)), load.Upgrade(conn, hostName)))
	return func() error { return load.Echo(conn, make([]byte, bulk)) }
}

// openHTTP3 has one connection, and opens no other when that fails.
func openHTTP3(t *testing.T) (use func() error) {
	config := &tls.Config{ServerName: hostName, NextProtos: []string{http3.NextProtoH3}, InsecureSkipVerify: true} //nolint:gosec // the default certificate
	conn, err := quic.DialAddr(t.Context(), net.JoinHostPort(sharedAddress, "443"), config, &quic.Config{KeepAlivePeriod: time.Second})
	product.Must(t, err)
	t.Cleanup(func() { _ = conn.CloseWithError(0, "") })
	request := httpclient.Request{
		Method: http.MethodPost, URL: "https://" + hostName + "/", Body: strings.Repeat("x", bulk), Via: new(http3.Transport).NewClientConn(conn),
	}
	return func() error {
		got := httpclient.Client{Timeout: bootLimit}.Do(t.Context(), request)
		if got.Err != nil || got.Body != backendWord {
			return fmt.Errorf("over HTTP/3: %+v", got)
		}
		return nil
	}
}

// shows waits until a router's routes to a prefix have a text.
func shows(t *testing.T, r *viplab.Router, prefix, want string) {
	t.Helper()
	product.Mentions(t, want, func() string { return r.Show(t, netip.MustParsePrefix(prefix)) })
}

// reloadBGP changes the key bgp of one host, whose VIP process goes on.
func (p *pair) reloadBGP(t *testing.T) {
	h := p.hosts[0]
	process, written := h.mainPID(t, "headgate-vip"), h.read(t, configFile)
	edit := func(old, with string) { h.write(t, configFile, strings.Replace(written, old, with, 1)) }
	defer p.underTCPLoad(t)()
	during(t, sharedAddress, "reloads", func() {
		edit("64512:100", "64512:200")
		h.must(t, "systemctl reload headgate")
		shows(t, p.router, sharedAddress+"/32", "(64512,200)")
		h.says(t, "headgate bgp status -o json", `"drops": 0`)

		edit("asn: 64500", "asn: 0")
		if out := h.fails(t, "headgate reload"); !strings.Contains(out, "bgp.peers[0]") {
			t.Errorf("a peer without an ASN: %s", out)
		}
		edit("from: all", "from: owner")
		h.says(t, "headgate reload || true", "restart headgate-vip")
		h.says(t, "! headgate bgp status", "restart headgate-vip")
		p.announcedBy(t, p.hosts[:]...)

		edit("", "")
		p.allAnnounce(t)
		if out := h.must(t, "echo other >/etc/headgate/bgp.password && headgate reload"); !strings.Contains(out, "bgp.peers[0].passwordFile") {
			t.Errorf("the reload does not name the new password: %s", out)
		}
		p.announcedBy(t, p.hosts[1])
		h.says(t, "headgate bgp status || true", "WrongPassword")
		h.must(t, "echo sesame >/etc/headgate/bgp.password && headgate reload")
		p.allAnnounce(t)

		edit("holdTime: 90s", "holdTime: 93s")
		h.must(t, "headgate reload")
		h.says(t, "headgate bgp status -o json", `"holdSeconds": 93`)
		p.allAnnounce(t)
	})
	if now := h.mainPID(t, "headgate-vip"); now != process {
		t.Errorf("the VIP process was restarted: PID %s, before %s", now, process)
	}
}

// killAndReboot: the kernel of a killed process serves on. A reboot cuts only the connections that were open through the host.
func (p *pair) killAndReboot(t *testing.T) {
	h := p.hosts[0]
	during(t, sharedAddress, "kill -9 of a VIP process", func() {
		process := h.mainPID(t, "headgate-vip")
		h.must(t, "systemctl kill --signal=KILL --kill-who=main headgate-vip")
		eventually(t, bootLimit, "another VIP process", func() bool { return h.mainPID(t, "headgate-vip") != process })
		p.allAnnounce(t)
	})
	p.rebootOwner(t)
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
spec: {myASN: 64512, peerASN: 64500, peerAddress: ` + otherRouterAddress + `, holdTime: 90s, bfdProfile: patient, passwordSecret: {name: spine}}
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

// metalLB: the objects alone bring a session with a password and BFD, and a route with a community. All of it ends with them.
func (p *pair) metalLB(t *testing.T) {
	const file = "/etc/headgate/manifests/metallb.yaml"
	spine := p.startRouter(t, viplab.FRR, otherRouterAddress, metalLBAddress)
	for _, h := range p.hosts {
		h.write(t, configFile, strings.Replace(h.read(t, configFile), "loadBalancer: {", "loadBalancer: {metallbNamespace: metallb-system, ", 1))
		h.write(t, file, fmt.Sprintf(metalLBObjects, "64512:7"))
		h.must(t, "systemctl restart headgate")
	}
	routes(t, spine, metalLBAddress, p.hosts[:]...)
	routes(t, p.router, metalLBAddress)
	shows(t, spine, metalLBAddress+"/32", "64512:7")
	for _, h := range p.hosts {
		h.says(t, "headgate bgp status -o json", `"bfdDetectionMillis": 12000`)
	}
	serves(t, metalLBAddress, bootLimit)
	during(t, metalLBAddress, "a new community, and a restart without the daemon", func() {
		for _, h := range p.hosts {
			h.write(t, file, fmt.Sprintf(metalLBObjects, "64512:8"))
		}
		shows(t, spine, metalLBAddress+"/32", "64512:8")
		p.hosts[0].must(t, "systemctl stop headgate && systemctl restart headgate-vip")
		p.hosts[0].says(t, "headgate bgp status -o json", `"bfdDetectionMillis": 12000`) // the session of the stored objects
		routes(t, spine, metalLBAddress, p.hosts[1])                                     // a host without its daemon stands by
		p.hosts[0].must(t, "systemctl start headgate")
		routes(t, spine, metalLBAddress, p.hosts[:]...)
	})
	for _, h := range p.hosts {
		h.must(t, "rm "+file)
		h.says(t, "! headgate bgp status | grep spine", "")
	}
	routes(t, spine, metalLBAddress)
	p.allAnnounce(t)
}
