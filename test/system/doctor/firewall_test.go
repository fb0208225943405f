package doctor

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/api/vipclient"
	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/ops/doctor"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

// These addresses appear in the expected reports.
//   - 192.0.2.1 and 192.0.2.2 are the edge hosts a and b, which talk to each other on the ports 7946 to 7948.
//   - 192.0.2.100 and 2001:db8::100 are the virtual IP address "web", on which nginx serves port 80.
//   - 192.0.2.120 and 2001:db8::78 (120 in hexadecimal) are the addresses of the TCP Services.
//   - 192.0.2.50 is the pod, and 192.0.2.200 is the client.

// firewall is a real firewall implementation that a test can turn on.
type firewall struct {
	name        string
	needsDebian bool                              // whether it must run in a Debian chroot
	enable      func(*firewalledHost, *testing.T) // blocks all incoming connections and all forwarding
}

// firewalls returns all tested firewalls. Their rules allow IP protocol 58 (ICMPv6), which neighbor discovery needs.
func firewalls() []firewall {
	script := func(text string) func(*firewalledHost, *testing.T) {
		return func(h *firewalledHost, t *testing.T) { h.sh(t, text) }
	}
	// variant is "legacy" or "nft". blockInput holds the arguments that block all remaining input.
	iptables := func(variant, blockInput string) string {
		return fmt.Sprintf(`for i in iptables-%[1]s ip6tables-%[1]s; do
			$i -A INPUT -i lo -j ACCEPT
			$i -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
			$i -A INPUT -p 58 -j ACCEPT
			$i %[2]s
			$i -P FORWARD DROP
		done`, variant, blockInput)
	}
	return []firewall{
		{name: "iptables-legacy", enable: script(iptables("legacy", "-P INPUT DROP"))},
		{name: "iptables-nft", enable: script(iptables("nft", "-A INPUT -j REJECT"))},
		{name: "nftables", enable: script(`nft 'add table inet own; add chain inet own fw { type filter hook forward priority 0; policy drop; }
			add chain inet own in { type filter hook input priority 0; }; add rule inet own in iif lo accept
			add rule inet own in ct state established,related accept; add rule inet own in meta l4proto 58 accept; add rule inet own in reject'`)},
		{name: "ufw", needsDebian: true, enable: script("ufw --force enable")},
		{name: "firewalld", needsDebian: true, enable: (*firewalledHost).startFirewalld},
	}
}

// TestFirewalls checks that `headgate doctor` detects a firewall that blocks headgate, and that the commands it prints fix the problem.
// doctor finds blocked ports by asking the other edge host to connect to them. So the report on host a has lines such as "b has connected
// to a". A port that could not be tested in this way is reported as "not tried".
//
// By default, each scenario uses one firewall. `make test-matrix` passes the flag -all-firewalls, which runs every combination.
func TestFirewalls(t *testing.T) {
	netns.Require(t)
	product.DependOnSources(t, "vip")
	proxy := viplab.GenerateProxy(t, binary)
	run := func(name string, test func(*testing.T)) {
		t.Run(name, func(t *testing.T) { t.Parallel(); test(t) })
	}
	for _, fw := range firewalls() {
		if fw.needsDebian && !*allFirewalls {
			t.Logf("%s is left to make test-matrix", fw.name)
			continue
		}
		if *allFirewalls || fw.name == "iptables-legacy" {
			run(fw.name+" on the owner", func(t *testing.T) { testFirewallOnOwner(t, newSite(t, proxy, fw, "a", "b")) })
		}
		if *allFirewalls || fw.name == "nftables" {
			run(fw.name+" on both, and a restart", func(t *testing.T) { testFirewallOnBothHosts(t, newSite(t, proxy, fw, "a", "b")) })
		}
		if *allFirewalls || fw.name == "iptables-nft" {
			run(fw.name+" on a single host", func(t *testing.T) { testFirewallOnSingleHost(t, newSite(t, proxy, fw, "a")) })
		}
	}
	run("what is not tried", func(t *testing.T) { testPortsThatCannotBeTried(t, newSite(t, proxy, firewall{}, "a", "b")) })
}

type firewalledHost struct {
	*viplab.Host
	commandPrefix []string // enters the Debian chroot; if empty, the test machine's own programs run
}

func (h *firewalledHost) run(t *testing.T, argv ...string) (out []byte, err error) {
	argv = slices.Concat(h.commandPrefix, argv)
	err = h.Namespace.Do(func() (err error) {
		out, err = exec.CommandContext(t.Context(), argv[0], argv[1:]...).CombinedOutput()
		return err
	})
	return out, err
}

func (h *firewalledHost) sh(t *testing.T, script string) {
	t.Helper()
	if out, err := h.run(t, "sh", "-ec", script); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// awaitDoctor repeats `headgate doctor` until every pattern matches a line of the report, and no other line is a failure. In a pattern, "…"
// stands for any text, and a leading "?" makes the pattern optional. Only the network checks are considered, because these hosts run no
// daemon.
func (h *firewalledHost) awaitDoctor(t *testing.T, patterns ...string) (lines []doctor.Line) {
	t.Helper()
	for deadline := time.Now().Add(waitTimeout); ; {
		// The --set options give doctor harmless values for the checks that this test ignores.
		out, _ := h.run(t, binary, "doctor", "-o", "json", "--config", filepath.Join(h.Dir(), "vip.yaml"),
			"--set", "manifests="+h.Dir(), "--set", "dns.servers=127.0.0.1:53", "--set", "proxy.binary=/bin/false")
		var report doctor.Report
		if err := json.Unmarshal(out, &report); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		lines = slices.DeleteFunc(report.Lines, func(line doctor.Line) bool {
			return !slices.Contains([]string{"gossip", "ports", "vip", "forwarding"}, line.Area)
		})
		if hasRequiredLines(lines, patterns) && !hasUnexpectedFailure(lines, patterns) {
			t.Logf("doctor on %s:\n%s", h.Name, formatLines(lines))
			return lines
		}
		if time.Now().After(deadline) {
			t.Fatalf("doctor on %s: want %q, got\n%s", h.Name, patterns, formatLines(lines))
		}
	}
}

func hasRequiredLines(lines []doctor.Line, patterns []string) bool {
	for _, pattern := range patterns {
		isOptional := strings.HasPrefix(pattern, "?")
		if !isOptional && !slices.ContainsFunc(lines, func(line doctor.Line) bool { return lineMatches(line, pattern) }) {
			return false
		}
	}
	return true
}

func hasUnexpectedFailure(lines []doctor.Line, patterns []string) bool {
	for _, line := range lines {
		matchesLine := func(pattern string) bool { return lineMatches(line, strings.TrimPrefix(pattern, "?")) }
		if line.Verdict == doctor.Fail && !slices.ContainsFunc(patterns, matchesLine) {
			return true
		}
	}
	return false
}

// applyFixes runs the fix of each line that matches the pattern, after removing the prose around the shell command. A fix can look like
// "COMMAND, and add that …" or like "… with the firewall of this one: COMMAND".
func (h *firewalledHost) applyFixes(t *testing.T, lines []doctor.Line, pattern string) {
	t.Helper()
	for _, line := range lines {
		if lineMatches(line, pattern) {
			command, _, _ := strings.Cut(line.Fix, ", and add that")
			if _, rest, found := strings.Cut(command, "the same firewall as this one, run: "); found {
				command = rest
			}
			h.sh(t, command)
		}
	}
}

// site is a test network in which host a holds a virtual IP address (VIP) and two TCP Services, one for IPv4 and one for IPv6.
// The firewall is still off, and clients have already connected successfully.
type site struct {
	*viplab.Lab
	firewall firewall
	hosts    []*firewalledHost
	services []forward.Service
}

func newSite(t *testing.T, proxy *viplab.Proxy, fw firewall, names ...string) *site {
	s := &site{firewall: fw, Lab: viplab.New(t, viplab.Config{Binary: binary, Proxy: proxy, Hosts: names, VIPs: viplab.Web(""), Pool: true})}
	for i, h := range s.Hosts {
		// The timeouts are long, so that a busy machine does not cause a failover.
		h.Settings = append(h.Settings, "proxyTimeout: 10s", "realtime: false", "heartbeat: 500ms", "misses: 20", "preemptDelay: 0s",
			fmt.Sprint("priority: ", 200-i))
		s.hosts = append(s.hosts, &firewalledHost{Host: h})
		if fw.needsDebian {
			s.hosts[i].enterDebian(t, debianRootFS(t))
		}
	}
	const pod = 50
	s.NewPods(t, pod)
	s.services = []forward.Service{
		viplab.Service(model.TCP, viplab.Address4(120), 5000, pod), viplab.Service(model.TCP, viplab.Address6(120), 5000, pod),
	}
	// Host b starts last, so that it never holds an address. A former owner would keep the address for its open connections.
	for _, h := range s.Hosts {
		h.StartProxy(t)
		h.StartVIP(t)
		h.Daemon(t).Set(t.Context(), viplab.DesiredState(s.services...))
		s.awaitAllReachable(t)
	}
	s.AwaitSettled(t)
	return s
}

func (s *site) canConnect(t *testing.T, to netip.AddrPort) bool {
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	return s.Client.Do(func() error {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", to.String())
		if err != nil {
			return err
		}
		return conn.Close()
	}) == nil
}

func (s *site) publicPorts() []netip.AddrPort {
	return []netip.AddrPort{
		netip.AddrPortFrom(viplab.Web4(), 80), netip.AddrPortFrom(viplab.Web6(), 80), s.services[0].Address, s.services[1].Address,
	}
}

func (s *site) awaitAllReachable(t *testing.T) {
	t.Helper()
	for _, to := range s.publicPorts() {
		netns.Eventually(t, viplab.WaitTimeout, "a client connects to "+to.String(), func() bool { return s.canConnect(t, to) })
	}
}

func (s *site) requireAllBlocked(t *testing.T) {
	t.Helper()
	for _, to := range s.publicPorts() {
		if s.canConnect(t, to) {
			t.Fatalf("%s lets a client connect to %s", s.firewall.name, to)
		}
	}
}

// testFirewallOnOwner turns the firewall on at the host that holds the addresses. The suggested fixes must open the public ports, but
// must open the ports between the edge hosts (7946 to 7948) only for the other host.
func testFirewallOnOwner(t *testing.T, s *site) {
	a, b := s.hosts[0], s.hosts[1]
	// doctor names only four addresses. The "4 more" are port 80 of the VIP and port 5000 of the Services, each for IPv4 and IPv6.
	const healthy = "ok b has connected to a at 192.0.2.1:80, 192.0.2.1:7946, 192.0.2.1:7947, 192.0.2.1:7948 and 4 more"
	a.awaitDoctor(t, healthy, "ok a has connected to b at 192.0.2.2:7946, 192.0.2.2:7947, 192.0.2.2:7948")
	s.firewall.enable(a, t)
	s.requireAllBlocked(t)
	// On host b, doctor can only point to host a. On host a, it finds the causes, and prints the commands that fix them.
	b.awaitDoctor(t, "fail b cannot connect to 192.0.2.1:7946, 192.0.2.1:7947…on a: …TCP and UDP ports 7946 and 7947 and TCP port 7948",
		"fail b cannot connect to 192.0.2.100:80, 192.0.2.120:5000, …which a serves -> headgate doctor on a")
	lines := a.awaitDoctor(t, "fail b cannot connect to 192.0.2.1:7946, 192.0.2.1:7947, 192.0.2.1:7948…on this host",
		"fail b cannot connect to 192.0.2.100:80, [2001:db8::100]:80…although this host listens",
		"fail b cannot connect to 192.0.2.120:5000…a firewall of this host drops…IPv4",
		"fail b cannot connect to [2001:db8::78]:5000…a firewall of this host drops…IPv6")
	a.applyFixes(t, lines, "fail ")
	s.awaitAllReachable(t)
	text := formatLines(a.awaitDoctor(t, healthy))
	if strings.Contains(text, "forwarded packets are dropped") || strings.Contains(text, "a firewall of this host") {
		t.Errorf("doctor still reports a problem that is fixed:\n%s", text)
	}
	if s.canConnect(t, netip.AddrPortFrom(viplab.Address4(1), 7946)) {
		t.Error("the port of the gossip is open to everybody")
	}
}

// testFirewallOnBothHosts checks that doctor gives no advice that would cause an outage. It cuts the hosts off from each other, and
// restarts b. Host b then knows of no owner, but sees that another machine uses the shared addresses. For such an address conflict, doctor
// normally advises removing the addresses from the other machine. Here that machine is host a, the only host that serves.
func testFirewallOnBothHosts(t *testing.T, s *site) {
	a, b := s.hosts[0], s.hosts[1]
	s.firewall.enable(a, t)
	s.firewall.enable(b, t)
	const cannotReachB = "fail a cannot connect to 192.0.2.2:7946…on b: …the same firewall as this one"
	// The optional line appears if host a already considers b dead.
	a.awaitDoctor(t, cannotReachB, "warn not tried: asking b to connect", "?fail 192.0.2.2:7946: no connection")
	b.StopVIP(t)
	// Empty the connection tracking, as a reboot does. Otherwise the firewalls would keep accepting the established flows.
	a.ForgetFlows(t)
	b.ForgetFlows(t)
	b.StartVIP(t)
	const unreachable = "fail 192.0.2.1:7946: no connection…TCP and UDP ports 7946 and 7947 and TCP port 7948"
	// For the VIP and for the two Services' addresses, b must say that the other edge host has them. "1 more" stands for the address
	// of the second Service.
	lines := b.awaitDoctor(t, unreachable, `warn web has no owner: the edge host "a"…leave the address there`,
		`warn the service address …the edge host "a"…(the same applies to 1 more`)
	status, _ := b.Command(t, "vip", "status")
	text := formatLines(lines) + status + b.Log()
	if strings.Contains(text, "remove the address") || strings.Contains(text, "off the machine") {
		t.Errorf("b advises an outage:\n%s", text)
	}
	// Both hosts have the same firewall, so the fix that b has printed works on both.
	a.applyFixes(t, lines, unreachable)
	b.applyFixes(t, lines, unreachable)
	s.AwaitSettled(t)

	// Only the ports between the hosts are open now. doctor must report that b's public ports are closed, although b is only the standby.
	// Otherwise a failover would turn them into an outage.
	const listenerWarning, forwardingWarning = "warn a cannot connect to 192.0.2.2:80", "warn forwarded packets are dropped by default"
	lines = b.awaitDoctor(t, listenerWarning, forwardingWarning, "ok a has connected to b at 192.0.2.2:7946, 192.0.2.2:7947, 192.0.2.2:7948",
		"fail …which a serves") // a's public ports are still closed too
	b.applyFixes(t, lines, listenerWarning)
	b.applyFixes(t, lines, forwardingWarning)
	a.StopVIP(t) // causes a failover to b
	s.awaitAllReachable(t)
}

// testFirewallOnSingleHost has no second host that could test the ports. headgate must detect the firewall from dropped client packets.
func testFirewallOnSingleHost(t *testing.T, s *site) {
	a := s.hosts[0]
	assertNoVerdict(t, a.awaitDoctor(t, "ok not tried: headgate-vip must be running", "ok TCP and UDP services are not blocked"), doctor.Fail)
	s.firewall.enable(a, t)
	netns.Eventually(t, waitTimeout, "the drops are counted, and the status says that nothing is served", func() bool {
		s.requireAllBlocked(t)
		stats, err := a.Daemon(t).FetchStats(t.Context())
		status := a.Status(t).Services
		// The VIP process cannot read the rules of iptables-legacy, so in that case its status only counts the dropped packets (Blocked).
		// With other firewalls, the status also lists both Services as Unserved.
		if s.firewall.name == "iptables-legacy" {
			return status.Blocked > 0
		}
		return err == nil && len(status.Unserved) == 2 && strings.Contains(stats[s.services[0].Key].Error, "a firewall of this host drops")
	})
	lines := a.awaitDoctor(t, "fail a firewall of this host drops…IPv4", "fail a firewall of this host drops…IPv6",
		"ok not tried: …Make sure that TCP port 80 can pass")
	a.applyFixes(t, lines, "fail ")
	for _, service := range s.services {
		netns.Eventually(t, viplab.WaitTimeout, "the service is back", func() bool { return s.canConnect(t, service.Address) })
	}
	a.awaitDoctor(t, "ok TCP and UDP services are not blocked")

	// An administrator may ban a single client on purpose, here the test's client. The status must not report that as a problem, even though
	// every packet that arrives is dropped. doctor only warns.
	outsideChroot := &firewalledHost{Host: a.Host}
	outsideChroot.sh(t, "nft 'add table inet ban; add chain inet ban c { type filter hook forward priority -10; }; "+
		"add rule inet ban c ip saddr 192.0.2.200 drop'")
	before := a.Status(t).Services.Blocked
	netns.Eventually(t, waitTimeout, "many packets are dropped", func() bool {
		return !s.canConnect(t, s.services[0].Address) && a.Status(t).Services.Blocked > before+8
	})
	if status := a.Status(t); len(status.Services.Problems) > 0 {
		t.Errorf("a ban is reported: %q", status.Services.Problems)
	}
	a.awaitDoctor(t, "warn a firewall of this host drops…none has passed since -> find the rule")
}

// testPortsThatCannotBeTried covers ports that the other host cannot test, or that fail for another reason than a closed firewall.
func testPortsThatCannotBeTried(t *testing.T, s *site) {
	a, b := s.hosts[0], s.hosts[1]
	service := func(port uint16, pods ...int) forward.Service {
		return viplab.Service(model.TCP, viplab.Address4(120), port, pods...)
	}
	const pod = 50
	restricted := service(1, pod)
	withoutPods := service(2)
	podRefuses := service(3, pod)
	withoutListener := service(4)
	onlyAtA := service(5, pod)
	// Only the client may connect to the restricted service, so host b may not.
	restricted.Restricted, restricted.Sources = true, []netip.Prefix{netip.PrefixFrom(viplab.Address4(200), 32)}
	podRefuses.Peers[0].Address = netip.AddrPortFrom(viplab.Address4(pod), 9) // The pod does not listen on port 9.
	withoutListener.Local = true                                              // a local process should serve this port, but none does
	all := append(s.services, restricted, withoutPods, podRefuses, withoutListener)
	for port := range uint16(100) { // more ports than fit into one request to the other host
		all = append(all, viplab.Service(model.TCP, viplab.Address6(120), 10000+port, pod))
	}
	a.Daemon(t).Set(t.Context(), viplab.DesiredState(append(all, onlyAtA)...))
	b.Daemon(t).Set(t.Context(), viplab.DesiredState(all...))
	// The "104 more" are the site's 4 public ports and the 100 ports above.
	a.awaitDoctor(t, "ok b has connected to a at … and 104 more", "ok not tried from b: 192.0.2.120:1: it is outside the source ranges",
		"ok not tried from b: 192.0.2.120:2: …lack of pods", "ok not tried from b: 192.0.2.120:5: it does not know the port",
		"fail b cannot connect to 192.0.2.120:3 (refused)…the pods do not accept the connection… -> headgate explain tcp://192.0.2.120:3",
		"fail b cannot connect to 192.0.2.120:4 (refused): nothing listens")
	stats, err := a.Daemon(t).FetchStats(t.Context())
	if err != nil || stats[onlyAtA.Key].TotalConnections > 0 || stats[podRefuses.Key].TotalConnections == 0 {
		t.Errorf("b must connect to the ports that it knows, and to no other: %v, %+v", err, stats[onlyAtA.Key])
	}

	// Add a firewall that drops outgoing packets without connection tracking. A port that uses direct server return sends such packets to its
	// pods. So doctor must name this chain as another possible cause of the failed connection to port 3.
	a.sh(t, "nft 'add table inet own; add chain inet own out { type filter hook output priority 0; policy drop; }; "+
		"add rule inet own out ct state != untracked accept; add rule inet own out meta l4proto 58 accept'")
	a.awaitDoctor(t, "fail b cannot connect to 192.0.2.120:3 (refused)… -> if the port has direct server return, "+
		"accept untracked packets in the nftables chain inet own out", "fail …nothing listens")
	a.sh(t, "nft delete table inet own")

	// "drain" moves the addresses from host a to host b. After such a planned move, host a keeps them on its loopback interface for a while.
	// That is no fault. But host a cannot test the VIP on host b during that time, because the connection would never leave host a.
	s.Serve(t, s.services...) // both hosts go back to the two original services
	a.SendCommand(t, "drain", vipclient.Order{})
	text := formatLines(a.awaitDoctor(t, "ok 192.0.2.100 stays on lo until", "ok 192.0.2.100 is on host b"))
	if strings.Contains(text, "does not own it") {
		t.Errorf("doctor warns of a planned move:\n%s", text)
	}
	b.awaitDoctor(t, "ok not tried from a: 192.0.2.100:80…it has the address itself", "ok a has connected to b at 192.0.2.2:80")
}
