// Package doctor runs the diagnostic command `headgate doctor` on hosts in network namespaces that have real faults. Examples are a
// wrong key for the gossip between hosts, a virtual IP address (VIP) that another machine uses, and a path with a small MTU.
package doctor

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/group/gossip"
	"headgate/ops/doctor"
	"headgate/test/kit/labhost"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
)

var binary string

func TestMain(m *testing.M) {
	needs.OrSkipPackage(needs.Root(), needs.Programs("nft", "iptables"))
	product.Main(m, &binary)
}

// edge is one of two headgate hosts that share the VIPs.
type edge struct {
	*netns.Namespace
	address, dir string
}

const (
	iface = "eth0"
	vip4  = "10.9.0.100"
	vip6  = "2001:db8:9::100"
)

// newNetwork creates a LAN with two configured edge hosts and an unrelated machine. It starts no process.
func newNetwork(t *testing.T) (edge1, edge2 *edge, other *netns.Namespace) {
	t.Helper()
	product.DependOnSources(t, "vip")
	t.Parallel() // the tests mostly wait for timeouts
	lan := netns.NewLAN(t)
	addEdge := func(lastOctet int) *edge {
		e := &edge{Namespace: labhost.NewEdge(t, "edge").Namespace, address: fmt.Sprintf("10.9.0.%d", lastOctet), dir: t.TempDir()}
		lan.Join(t, e.Namespace, iface, netip.MustParsePrefix(e.address+"/24"),
			netip.MustParsePrefix(fmt.Sprintf("2001:db8:9::%d/64", lastOctet)))
		return e
	}
	edge1, edge2 = addEdge(11), addEdge(12)
	secret := gossip.NewSecret()
	for _, e := range []*edge{edge1, edge2} {
		if err := gossip.WriteSecretFile(filepath.Join(e.dir, "gossip.key"), secret); err != nil {
			t.Fatal(err)
		}
		e.configure(t, "", vip4, vip6)
	}
	other = netns.New(t)
	lan.Join(t, other, iface, netip.MustParsePrefix("10.9.0.50/24"), netip.MustParsePrefix("2001:db8:9::50/64"))
	return edge1, edge2, other
}

// The host is named after its address, so 10.9.0.12 is "h10-9-0-12".
func (e *edge) configure(t *testing.T, extraGossipField string, vips ...string) {
	t.Helper()
	quoted := `"` + strings.Join(vips, `", "`) + `"`
	hostName := "h" + strings.ReplaceAll(e.address, ".", "-")
	text := strings.NewReplacer("$DIR", e.dir, "$HOST", hostName, "$EXTRA", extraGossipField, "$INTERFACE", iface, "$VIPS", quoted).Replace(`
manifests: [$DIR]
stateDir: $DIR/state
runtimeDir: $DIR/run
metrics: {listen: ""}
gossip:
  host: $HOST
  peers: [10.9.0.11, 10.9.0.12]
  keyFile: $DIR/gossip.key
  $EXTRA
vip: {interface: $INTERFACE, addresses: [$VIPS], realtime: false, metricsListen: ""}
`)
	if err := os.WriteFile(filepath.Join(e.dir, "headgate.yaml"), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func (e *edge) command(t *testing.T, out *bytes.Buffer, args ...string) *exec.Cmd {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), binary, append(args, "--config", filepath.Join(e.dir, "headgate.yaml"))...)
	cmd.Stdout, cmd.Stderr = out, out
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.WaitDelay = 10 * time.Second
	return cmd
}

func (e *edge) startVIPProcess(t *testing.T) {
	t.Helper()
	var out bytes.Buffer
	cmd := e.command(t, &out, "vip", "run")
	if err := e.Start(cmd); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = cmd.Wait() // the cleanup logs the output if the test fails
	}()
	t.Cleanup(func() {
		_ = cmd.Process.Signal(os.Interrupt)
		<-ended
		if t.Failed() {
			t.Logf("the VIP process of %s:\n%s", e.address, out.String())
		}
	})
	product.Until(t, "the VIP process of "+e.address+" answers", func() bool {
		_, err := gossip.FetchStatus(t.Context(), filepath.Join(e.dir, "run", "vip", "vip.sock"))
		return err == nil
	})
}

func (e *edge) runDoctor(t *testing.T, areas ...string) []doctor.Line {
	t.Helper()
	var out bytes.Buffer
	cmd := e.command(t, &out, "doctor", "-o", "json")
	if err := e.Start(cmd); err != nil {
		t.Fatal(err)
	}
	err := cmd.Wait()
	// Exit code 1 means that doctor has found failures. Any other error means that it could not run.
	var exit *exec.ExitError
	foundFailures := errors.As(err, &exit) && exit.ExitCode() == 1
	if err != nil && !foundFailures {
		t.Fatalf("doctor: %v\n%s", err, out.String())
	}
	var report doctor.Report
	if err := json.Unmarshal(out.Bytes(), &report); err != nil {
		t.Fatalf("%v\n%s", err, out.String())
	}
	if reportHasFailures := report.Count(doctor.Fail) > 0; foundFailures != reportHasFailures {
		t.Errorf("the exit status %v does not fit a report with %d failures", err, report.Count(doctor.Fail))
	}
	var lines []doctor.Line
	for _, line := range report.Lines {
		for _, area := range areas {
			if line.Area == area {
				lines = append(lines, line)
			}
		}
	}
	return lines
}

func formatLines(lines []doctor.Line) string {
	var all []string
	for _, line := range lines {
		all = append(all, string(line.Verdict)+" "+line.Message+" -> "+line.Fix)
	}
	return strings.Join(all, "\n")
}

// lineMatches reports whether the formatted line contains every part of a pattern. "…" separates the parts: the pattern "fail …refused"
// matches a line that contains both "fail " and "refused".
func lineMatches(line doctor.Line, pattern string) bool {
	text := formatLines([]doctor.Line{line})
	for part := range strings.SplitSeq(pattern, "…") {
		if !strings.Contains(text, part) {
			return false
		}
	}
	return true
}

func assertLines(t *testing.T, lines []doctor.Line, patterns ...string) {
	t.Helper()
	for _, line := range lines {
		if line.Verdict == doctor.Fail && line.Fix == "" {
			t.Errorf("the failure %q has no fix", line.Message)
		}
	}
	for _, pattern := range patterns {
		if !slices.ContainsFunc(lines, func(line doctor.Line) bool { return lineMatches(line, pattern) }) {
			t.Errorf("no line says %q:\n%s", pattern, formatLines(lines))
		}
	}
}

func assertNoVerdict(t *testing.T, lines []doctor.Line, verdict doctor.Verdict) {
	t.Helper()
	for _, line := range lines {
		if line.Verdict == verdict {
			t.Errorf("%s %s -> %s", line.Verdict, line.Message, line.Fix)
		}
	}
}

func TestCorrectlyConfiguredHostsPass(t *testing.T) {
	edge1, edge2, _ := newNetwork(t)
	edge2.startVIPProcess(t)
	lines := edge1.runDoctor(t, "gossip", "mtu", "vip", "privileges")
	assertNoVerdict(t, lines, doctor.Fail)
	assertLines(t, lines,
		"ok the gossip secret can be read: key ",
		"ok these ports are free for TCP and UDP: 0.0.0.0:7946, 0.0.0.0:7947",
		"ok 10.9.0.12 is host h10-9-0-12 of the group headgate, with our key",
		"ok packets of 1500 bytes reach 10.9.0.12",
		"ok 10.9.0.100 is in the network 10.9.0.0/24 of eth0", "ok no machine answers for 10.9.0.100",
		"ok 2001:db8:9::100 is in the network 2001:db8:9::/64 of eth0", "ok no machine answers for 2001:db8:9::100",
		"ok this user has CAP_NET_ADMIN, CAP_NET_RAW",
	)
	// Once the local VIP process runs, doctor reports the members that this process knows. No host runs a proxy, so none takes the VIP.
	edge1.startVIPProcess(t)
	var linesWhileRunning []doctor.Line
	product.Until(t, "the hosts are members", func() bool {
		linesWhileRunning = edge1.runDoctor(t, "gossip", "vip", "privileges")
		return strings.Contains(fmt.Sprint(linesWhileRunning), "h10-9-0-12 (10.9.0.12:7946) is in the group, with our key")
	})
	assertLines(t, linesWhileRunning, "warn the proxy of this host cannot serve… -> systemctl status headgate-proxy",
		"ok the VIP process (PID … has CAP_NET_ADMIN")
}

func TestPeerIsNotRunning(t *testing.T) {
	edge1, _, _ := newNetwork(t)
	assertLines(t, edge1.runDoctor(t, "gossip"),
		"warn 10.9.0.12 does not answer on 10.9.0.12:7946: …refused…never joined… -> systemctl start headgate-vip on 10.9.0.12")
}

func TestThePeerHasAnotherKeyOrCluster(t *testing.T) {
	edge1, edge2, _ := newNetwork(t)
	edge2.startVIPProcess(t)
	edge1.configure(t, "cluster: elsewhere", vip4) // "cluster" is another name for the key gossip.group
	assertLines(t, edge1.runDoctor(t, "gossip"),
		`fail 10.9.0.12 is host "h10-9-0-12" of the group "headgate", but this host's group is "elsewhere" -> write the same gossip.group`)

	edge1.configure(t, "", vip4)
	keyFile := filepath.Join(edge1.dir, "gossip.key")
	if err := os.Remove(keyFile); err != nil {
		t.Fatal(err)
	}
	assertLines(t, edge1.runDoctor(t, "gossip"), "fail read the gossip secret: …no such file… -> headgate gossip genkey --out "+keyFile)
	// Give edge1 a key that edge2 does not have.
	secret := gossip.NewSecret()
	if err := gossip.WriteSecretFile(keyFile, secret); err != nil {
		t.Fatal(err)
	}
	assertLines(t, edge1.runDoctor(t, "gossip"),
		"fail 10.9.0.12 is host … with the key …, but this host's key is "+secret.ID()+" -> copy gossip.keyFile")
	if err := os.Chmod(keyFile, 0o644); err != nil { // doctor must report this mode
		t.Fatal(err)
	}
	assertLines(t, edge1.runDoctor(t, "gossip"), "fail …has mode 0644, so that others can read")
}

func TestSomebodyHasTheVIP(t *testing.T) {
	edge1, edge2, other := newNetwork(t)
	other.AddAddress(t, iface, netip.MustParsePrefix(vip4+"/32"))
	other.AddAddress(t, iface, netip.MustParsePrefix(vip6+"/128"))
	mac := other.HardwareAddr(t, iface).String()
	assertLines(t, edge1.runDoctor(t, "vip"),
		"fail 10.9.0.100 is taken: the machine with the hardware address "+mac+" on eth0 answers for it… -> take 10.9.0.100 off the machine",
		"fail 2001:db8:9::100 is taken: the machine with the hardware address "+mac)
	other.RemoveAddress(t, iface, netip.MustParsePrefix(vip4+"/32"))

	// It is no fault if the other edge host holds the VIP. doctor recognizes that host by its MAC address.
	edge2.AddAddress(t, iface, netip.MustParsePrefix(vip4+"/32"))
	assertLines(t, edge1.runDoctor(t, "vip"),
		"ok 10.9.0.100 is on host 10.9.0.12 (hardware address "+edge2.HardwareAddr(t, iface).String()+")")
	edge2.RemoveAddress(t, iface, netip.MustParsePrefix(vip4+"/32"))

	// It is a fault if this host holds the VIP while its VIP process is not running.
	edge1.AddAddress(t, iface, netip.MustParsePrefix(vip4+"/32"))
	assertLines(t, edge1.runDoctor(t, "vip"), "fail 10.9.0.100 is on eth0 of this host, and no VIP process runs here… -> "+
		"headgate vip cleanup…ip addr del 10.9.0.100/32 dev eth0")

	// The host's own address is listed as a VIP by mistake. The real VIP beside it can move away, so the own address must stay.
	edge1.RemoveAddress(t, iface, netip.MustParsePrefix("10.9.0.11/24"))
	edge1.AddAddress(t, iface, netip.MustParsePrefix("10.9.0.21/24"))
	edge1.configure(t, "", vip4, "10.9.0.21/24")
	assertLines(t, edge1.runDoctor(t, "vip"), "fail 10.9.0.21 is on eth0 of this host… -> …eth0 has no other permanent address…so keep it")
}

func TestVIPsThatCannotWork(t *testing.T) {
	edge1, _, _ := newNetwork(t)
	// Neither VIP is in the LAN's network. That is a fault only for the first, because the second has a prefix length of its own.
	edge1.configure(t, "", "192.0.2.10", "198.51.100.7/24")
	assertLines(t, edge1.runDoctor(t, "vip"),
		"fail 192.0.2.10 is outside the networks of eth0 (IPv4: 10.9.0.0/24)… -> choose a VIP in the interface's network",
		"ok 198.51.100.7/24 has a prefix length, so it adds its own network to eth0")
	edge1.Down(t, iface)
	assertLines(t, edge1.runDoctor(t, "vip"), "fail the interface eth0 is down -> ip link set eth0 up")
}

func TestPathMTUIsTooSmall(t *testing.T) {
	edge1, edge2, _ := newNetwork(t)
	if err := edge2.Netlink().LinkSetMTU(edge2.Link(t, iface), 1380); err != nil {
		t.Fatal(err)
	}
	// The result is 1384 and not 1380, because the kernel accepts 4 extra bytes for a VLAN tag.
	assertLines(t, edge1.runDoctor(t, "mtu"),
		"fail packets of 1500 bytes do not reach 10.9.0.12; the largest size that arrives is 1384 -> write gossip.mtu: 1384 on all hosts")
}
