package doctor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"headgate/config"
	"headgate/sync/assemble"
)

var testNow = time.Date(2026, 11, 29, 6, 0, 0, 0, time.UTC)

// writeFileTree writes files, given as path and content, to a temporary folder and returns that folder. Most tests use it as the root
// of a fake host, with its own /proc and /etc. A path that ends in "@" becomes a symlink, and the content is its target.
func writeFileTree(t *testing.T, files map[string]string) string {
	t.Helper()
	root := t.TempDir()
	for name, text := range files {
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		var err error
		if link, ok := strings.CutSuffix(path, "@"); ok {
			err = os.Symlink(text, link)
		} else {
			err = os.WriteFile(path, []byte(text), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return root
}

// The checker reads the host's files below root, believes that it has UID 0, and finds every port free. It has the default configuration,
// except for temporary state and runtime folders and a single listener on port 80.
func newTestChecker(t *testing.T, root string) *checker {
	t.Helper()
	c := config.Default()
	c.StateDir, c.RuntimeDir = filepath.Join(t.TempDir(), "state"), filepath.Join(t.TempDir(), "run")
	c.Listeners.HTTP = []netip.AddrPort{netip.MustParseAddrPort("0.0.0.0:80")}
	c.Listeners.HTTPS = nil
	return &checker{Subject: Subject{Config: c, Host: Host{
		Root: root, UID: 0, Now: func() time.Time { return testNow }, Bind: func(netip.AddrPort) error { return nil },
	}}}
}

// expectFindings checks that the checker has exactly one finding for each pattern in want, in that order. A finding is formatted as
// "verdict message -> fix", where the verdict is ok, warn or fail. It must contain the pattern, in which "…" stands for omitted text.
func expectFindings(t *testing.T, r *checker, want ...string) {
	t.Helper()
	var got []string
	for _, finding := range r.lines {
		line := string(finding.Verdict) + " " + finding.Message
		if finding.Fix != "" {
			line += " -> " + finding.Fix
		}
		// Warnings and failures must suggest a fix, and successes must not. Findings which say that something is "not known" are exempt.
		hasFix := finding.Fix != ""
		needsFix := finding.Verdict != OK
		if hasFix != needsFix && !strings.Contains(finding.Message, "not known") {
			t.Errorf("finding %q has the fix %q, which does not fit its verdict", finding.Message, finding.Fix)
		}
		got = append(got, line)
	}
	if len(got) != len(want) {
		t.Errorf("%d lines, want %d:\n%s", len(got), len(want), strings.Join(got, "\n"))
		return
	}
	for i := range want {
		for part := range strings.SplitSeq(want[i], "…") {
			if !strings.Contains(got[i], part) {
				t.Errorf("line %d: %q does not contain %q", i, got[i], part)
			}
		}
	}
}

// procNetTCP is a sample of /proc/net/tcp. It has listeners (state 0A) on 0.0.0.0:80 and 127.0.0.1:8080, with the inodes 4001 and
// 4002, and one established connection.
const procNetTCP = `  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 00000000:0050 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4001 1 0000000000000000 100 0 0 10 0
   1: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4002 1 0000000000000000 100 0 0 10 0
   2: 0100007F:0050 0100007F:9999 01 00000000:00000000 00:00000000 00000000     0        0 4003 1 0000000000000000 100 0 0 10 0
broken line
`

// procNetTCP6 is a sample of /proc/net/tcp6, with listeners on [::]:443 and [2001:db8::1]:80.
const procNetTCP6 = `  sl  local_address                         remote_address                        st ` +
	`tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 00000000000000000000000000000000:01BB 00000000000000000000000000000000:0000 0A ` +
	`00000000:00000000 00:00000000 00000000     0        0 4004 1 0000000000000000 100 0 0 10 0
   1: B80D0120000000000000000001000000:0050 00000000000000000000000000000000:0000 0A ` +
	`00000000:00000000 00:00000000 00000000     0        0 4005 1 0000000000000000 100 0 0 10 0
`

func TestFolders(t *testing.T) {
	r := newTestChecker(t, "")
	r.checkFolders(t.Context())
	missing := " does not exist; the daemon will create it"
	expectFindings(t, r, "ok "+r.Config.StateDir+missing, "ok "+r.Config.RuntimeDir+missing, "MiB are left for ")
	for _, dir := range []string{r.Config.StateDir, r.Config.RuntimeDir} {
		if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the check created %s", dir)
		}
	}

	misconfigured := newTestChecker(t, "")
	for path, mode := range map[string]fs.FileMode{
		misconfigured.Config.StateDir: 0o755, misconfigured.Config.RuntimeDir: 0o700, misconfigured.Config.RuntimeDir + "/proxy": 0o750,
	} {
		if err := errors.Join(os.MkdirAll(path, 0o700), os.Chmod(path, mode)); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(misconfigured.Config.RuntimeDir+"/admin", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	misconfigured.checkFolders(t.Context())
	expectFindings(t, misconfigured,
		"fail "+misconfigured.Config.StateDir+" is open to all users of this host (mode 0755)… -> chmod 0750 "+misconfigured.Config.StateDir,
		"warn the proxy's workers cannot enter "+misconfigured.Config.RuntimeDir+" (mode 0700)… -> chmod 0755 "+misconfigured.Config.RuntimeDir,
		"ok "+misconfigured.Config.RuntimeDir+"/proxy is writable, mode 0750",
		"fail "+misconfigured.Config.RuntimeDir+"/admin is not a folder -> mv ",
		"MiB are left for ")

	belowFile := newTestChecker(t, "")
	file := filepath.Join(writeFileTree(t, map[string]string{"file": ""}), "file")
	belowFile.checkFolder(file+"/state", privateMode)
	expectFindings(t, belowFile, "fail "+file+"/state cannot be created: "+file+" is not a folder -> mv "+file)
}

// In managed mode, headgate starts nginx itself, so the hard limit of the current process counts. In external mode, the soft limit of the
// running nginx (PID 77) counts. The default of 16384 connections needs 33792 files: two per connection, and 1024 spare.
func TestOpenFileLimit(t *testing.T) {
	procLimits := func(soft, hard string) string {
		return "Limit                     Soft Limit           Hard Limit           Units     \n" +
			fmt.Sprintf("Max open files            %-20s %-20s files     \n", soft, hard)
	}
	for name, c := range map[string]struct {
		files map[string]string
		mode  config.ProxyMode
		want  string
	}{
		"managed": {
			map[string]string{"proc/self/limits": procLimits("1024", "1048576")}, config.Managed, "ok this user may open 1048576 files",
		},
		"unlimited": {map[string]string{"proc/self/limits": procLimits("unlimited", "unlimited")}, config.Managed, "ok this user may open"},
		"too few": {
			map[string]string{"proc/self/limits": procLimits("1024", "4096")}, config.Managed,
			"warn this user may open only 4096 files… need 33792… -> write LimitNOFILE=33792 into headgate.service",
		},
		"external": {
			map[string]string{"proc/77/limits": procLimits("1024", "1048576")}, config.External,
			"warn the running proxy may open only 1024 files… -> write LimitNOFILE=33792 into headgate-proxy.service",
		},
		"broken": {
			map[string]string{"proc/self/limits": "Max open files many\n"}, config.Managed,
			"ok 16384 connections per worker; the limit of open files of this user cannot be read",
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newTestChecker(t, writeFileTree(t, c.files))
			r.Config.Proxy.Mode = c.mode
			if c.mode == config.External {
				pidFile := assemble.PathsOf(r.Config).PID
				if err := errors.Join(os.MkdirAll(filepath.Dir(pidFile), 0o700), os.WriteFile(pidFile, []byte("77\n"), 0o600)); err != nil {
					t.Fatal(err)
				}
			}
			r.checkOpenFileLimit(t.Context())
			expectFindings(t, r, c.want)
		})
	}
}

func TestManifests(t *testing.T) {
	root := writeFileTree(t, map[string]string{
		"good/a.yaml": "apiVersion: v1\nkind: Service\nmetadata: {name: web}\nspec: {ports: [{port: 80}]}\n",
		"bad/a.yaml":  "kind: Service\n  metadata: [",
	})
	for folder, want := range map[string]string{
		"good":   "ok …/good: 0 Ingresses, 1 Services, 0 Secrets",
		"bad":    "fail a.yaml… -> edit a.yaml",
		"absent": "fail …/absent… -> install -d ",
	} {
		r := newTestChecker(t, "")
		r.Config.Manifests = []string{filepath.Join(root, folder)}
		r.checkManifests(t.Context())
		expectFindings(t, r, want)
	}
}

// startNameServer runs a DNS server on loopback until the test ends. It responds to every query with REFUSED, which is enough to count
// as reachable.
func startNameServer(t *testing.T) netip.AddrPort {
	t.Helper()
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	started := make(chan struct{})
	server := &dns.Server{
		PacketConn: conn, NotifyStartedFunc: func() { close(started) }, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
			_ = w.WriteMsg(new(dns.Msg).SetRcode(q, dns.RcodeRefused))
		}),
	}
	ended := make(chan error, 1)
	go func() { ended <- server.ActivateAndServe() }()
	<-started
	t.Cleanup(func() { _ = errors.Join(server.Shutdown(), <-ended) })
	return netip.MustParseAddrPort(conn.LocalAddr().String())
}

func TestNameServers(t *testing.T) {
	silent, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	deadServer := netip.MustParseAddrPort(silent.LocalAddr().String())
	_ = silent.Close()
	liveServer := startNameServer(t)

	r := newTestChecker(t, "")
	r.Config.DNS.Servers = []netip.AddrPort{deadServer, liveServer}
	r.checkNameServers(t.Context())
	expectFindings(t, r, "warn name server "+deadServer.String()+" does not answer", "ok name server "+liveServer.String()+" answers")

	r = newTestChecker(t, "")
	r.Config.DNS.Servers = []netip.AddrPort{deadServer}
	r.checkNameServers(t.Context())
	expectFindings(t, r, "warn name server", "fail none of dns.servers answers… -> correct dns.servers")

	r = newTestChecker(t, writeFileTree(t, map[string]string{"etc/resolv.conf": "# nothing\n"}))
	r.checkNameServers(t.Context())
	expectFindings(t, r, "warn …/etc/resolv.conf names no server")
}

// Each error in the configuration file becomes a failure whose fix names the line. One warning says that all other checks were skipped.
func TestInvalidConfigReport(t *testing.T) {
	file := filepath.Join(t.TempDir(), "headgate.yaml")
	if err := os.WriteFile(file, []byte("typo: 1\nlog: {level: loud}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := config.Load(file, nil, config.SourceOptional)
	report := InvalidConfigReport(err)
	if report.Count(Fail) != 2 || report.Count(Warn) != 1 {
		t.Fatalf("want two failures and one warning, got %+v", report.Lines)
	}
	if fix := report.Lines[0].Fix; fix != "correct "+file+":1" {
		t.Errorf("want a fix that names line 1, got %q", fix)
	}
	report = InvalidConfigReport(errors.New("one"))
	if report.Count(Fail) != 1 || report.Lines[0].Message != "one" {
		t.Errorf("want a plain error to become one failure, got %+v", report.Lines)
	}
}

// Line breaks and control characters in a message are replaced.
func TestEachFindingIsOneLine(t *testing.T) {
	var r checker
	r.area = "proxy"
	r.ok("fine")
	r.fail("first\nsecond \x1b[31m").fix("apt-get install x")
	r.area = "listeners"
	r.warn("hm").fix("look")
	want := []Line{
		{Area: "proxy", Verdict: OK, Message: "fine"},
		{Area: "proxy", Verdict: Fail, Message: "first; second  [31m", Fix: "apt-get install x"},
		{Area: "listeners", Verdict: Warn, Message: "hm", Fix: "look"},
	}
	if diff := cmp.Diff(want, r.lines); diff != "" {
		t.Error(diff)
	}
}

// A failed check must not end the run, even on a host that has neither nginx nor a kubeconfig. The areas that are missing from the
// expected list have nothing to check in this configuration.
func TestEveryAreaIsLookedAt(t *testing.T) {
	r := newTestChecker(t, writeFileTree(t, map[string]string{"proc/net/tcp": procNetTCP}))
	r.Config.Kubeconfig = filepath.Join(t.TempDir(), "kubeconfig")
	report := Run(context.WithoutCancel(t.Context()), r.Subject)
	var areas []string
	for _, l := range report.Lines {
		if !slices.Contains(areas, l.Area) {
			areas = append(areas, l.Area)
		}
	}
	want := []string{"config", "proxy", "listeners", "folders", "limits", "kubeconfig", "dns"}
	if !slices.Equal(areas, want) {
		t.Errorf("areas %v, want %v", areas, want)
	}
}

// A virtual IP must lie in a subnet of its interface. Link-local and /32 addresses do not count as subnets.
func TestSubnet(t *testing.T) {
	subnets := []netip.Prefix{
		netip.MustParsePrefix("10.0.0.5/24"), netip.MustParsePrefix("fe80::1/64"), netip.MustParsePrefix("192.0.2.10/32"),
	}
	for vip, want := range map[string]string{
		"10.0.0.9":    "ok 10.0.0.9 is in the network 10.0.0.0/24 of eth0",
		"192.0.2.10":  "fail 192.0.2.10 is outside the networks of eth0 (IPv4: 10.0.0.0/24)… -> choose a VIP in the interface's network",
		"2001:db8::1": "fail 2001:db8::1 is outside the networks of eth0 (IPv6: none)",
	} {
		r := newTestChecker(t, "")
		r.reportVIPSubnet(netip.MustParseAddr(vip), "eth0", subnets)
		expectFindings(t, r, want)
	}
}

// The process that manages the virtual IPs needs three Linux capabilities. In the hexadecimal mask CapEff, 0x1000 is CAP_NET_ADMIN, 0x2000
// is CAP_NET_RAW and 0x800000 is CAP_SYS_NICE.
func TestCapabilities(t *testing.T) {
	parseCapEff := func(hexMask string) (uint64, bool) {
		status, err := newTestChecker(t, writeFileTree(t, procSelfStatus("Name:\tx\nCapEff:\t"+hexMask+"\n"))).procFS().Self().Status()
		return status.CapEff, err == nil
	}
	for hexMask, want := range map[string][]string{
		"0000000000803000": {"ok x has CAP_NET_ADMIN, CAP_NET_RAW, CAP_SYS_NICE"},
		"0000000000002000": {
			"fail x lacks CAP_NET_ADMIN: it is needed to add the VIPs to an interface -> " +
				"write AmbientCapabilities=CAP_NET_ADMIN into headgate-vip.service",
			"warn x lacks CAP_SYS_NICE… -> …vip.realtime: false", "ok x has CAP_NET_RAW",
		},
	} {
		r := newTestChecker(t, "")
		mask, ok := parseCapEff(hexMask)
		if !ok {
			t.Fatal(hexMask)
		}
		r.reportCapabilities("x", mask)
		expectFindings(t, r, want...)
	}
	if _, ok := parseCapEff("many"); ok {
		t.Error("a broken status was read")
	}
	// Without a VIP, no capability is needed. With a VIP but no running VIP process, a user other than root cannot check them.
	r := newTestChecker(t, "")
	r.checkCapabilities(t.Context())
	expectFindings(t, r, "ok no VIP is configured")
	r = newTestChecker(t, "")
	r.Config.VIP.Interface = "eth0"
	r.Config.VIP.Addresses = []string{"192.0.2.10"}
	r.Host.UID = 1000
	r.checkCapabilities(t.Context())
	expectFindings(t, r, "warn no VIP process answers… -> run headgate doctor as root")
}

// keepalived and haproxy compete with headgate for addresses or ports. systemd-networkd removes headgate's routes and rules from an
// interface that it manages, unless it is configured not to. The file netif/links/1 is networkd's state of the interface lo.
func TestConflictingServices(t *testing.T) {
	const enabledUnitsDir = "etc/systemd/system/multi-user.target.wants/"
	for name, c := range map[string]struct {
		files map[string]string
		vips  []string
		want  []string
	}{
		"nothing": {nil, []string{"192.0.2.10"}, []string{"ok no other service conflicts with headgate"}},
		"keepalived": {
			map[string]string{"proc/44/comm": "keepalived\n"}, []string{"192.0.2.10"},
			[]string{"fail keepalived runs (PID 44)… -> systemctl disable --now keepalived.service"},
		},
		"without a VIP": {map[string]string{"proc/44/comm": "keepalived\n"}, nil, []string{"warn keepalived runs (PID 44)"}},
		"only enabled": {
			map[string]string{enabledUnitsDir + "keepalived.service@": "/lib/systemd/system/keepalived.service"}, nil,
			[]string{"warn keepalived.service starts when this host boots"},
		},
		"haproxy": {map[string]string{"proc/45/comm": "haproxy\n"}, []string{"192.0.2.10"}, []string{"warn haproxy runs (PID 45)"}},
		// One warning is about routes, and one about routing policy rules.
		"networkd": {
			map[string]string{"run/systemd/netif/links/1": "NETWORK_FILE=/etc/systemd/network/x.network\n"}, []string{"192.0.2.10"},
			[]string{
				"warn systemd-networkd manages lo… (ManageForeignRoutes is not set to no)… -> …ManageForeignRoutes=no",
				"warn systemd-networkd manages lo",
			},
		},
		"networkd keeps foreign routes": {
			map[string]string{
				"run/systemd/netif/links/1":                        "NETWORK_FILE=x\n",
				"usr/lib/systemd/networkd.conf.d/50-headgate.conf": "[Network]\nManageForeignRoutes=no\nManageForeignRoutingPolicyRules = off\n",
			}, []string{"192.0.2.10"}, []string{"ok no other service"},
		},
		"a later drop-in overrides that setting": {map[string]string{
			"run/systemd/netif/links/1":                        "NETWORK_FILE=x\n",
			"usr/lib/systemd/networkd.conf.d/50-headgate.conf": "[Network]\nManageForeignRoutes=no\nManageForeignRoutingPolicyRules=no\n",
			"etc/systemd/networkd.conf.d/90-site.conf":         "[DHCP]\nManageForeignRoutes=no\n[Network]\nManageForeignRoutes=yes\n",
		}, []string{"192.0.2.10"}, []string{"warn systemd-networkd manages lo… (ManageForeignRoutes is not set to no)"}},
		"networkd does not manage the interface": {
			map[string]string{"run/systemd/netif/links/1": "ADMIN_STATE=unmanaged\n"}, []string{"192.0.2.10"}, []string{"ok no other service"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newTestChecker(t, writeFileTree(t, c.files))
			r.Config.VIP.Interface, r.Config.VIP.Addresses = "lo", c.vips
			r.checkConflictingServices(t.Context())
			expectFindings(t, r, c.want...)
		})
	}
}

func TestPodsAreSampledAndTried(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	open := netip.MustParseAddrPort(l.Addr().String())
	closedListener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	closed := netip.MustParseAddrPort(closedListener.Addr().String())
	_ = closedListener.Close()
	defer func() { _ = l.Close() }()
	// `open` accepts connections, and `closed` refuses them.
	oneUnreachable := "warn 1 of 2 sampled pods cannot be reached: " + closed.String() + " of a/c on node n2… -> route the pods' network"
	for want, pods := range map[string][]pod{
		"ok there is no ready pod": nil,
		"ok all 2 sampled pods":    {{open, "n1", "a/b"}, {open, "n2", "a/b"}},
		oneUnreachable:             {{open, "n1", "a/b"}, {closed, "n2", "a/c"}},
		"fail this host cannot reach any sampled pod… -> route the pods' network": {{closed, "n2", "a/c"}},
	} {
		r := newTestChecker(t, "")
		r.connectToPods(t.Context(), pods)
		expectFindings(t, r, want)
	}
	// The sample is spread over as many nodes as possible. It takes several pods from one node only if there are too few nodes.
	var many []pod
	for node := range 12 {
		for range 3 {
			many = append(many, pod{open, strconv.Itoa(node), "a/b"})
		}
	}
	nodes := map[string]bool{}
	for _, p := range chooseSample(many) {
		nodes[p.node] = true
	}
	if len(nodes) != maxSampledPods {
		t.Errorf("the sample covers %d nodes, want %d", len(nodes), maxSampledPods)
	}
	if got := chooseSample(many[:3]); len(got) != 3 {
		t.Errorf("the sample has %d pods of the only node, want all 3", len(got))
	}
}

func procSelfStatus(text string) map[string]string {
	return map[string]string{"proc/self@": "9", "proc/9/status": text}
}

func TestMoreThanSixteenMembersGetAWarning(t *testing.T) {
	for members, wantWarning := range map[int]bool{16: false, 17: true} {
		r := newTestChecker(t, t.TempDir())
		for i := range members {
			r.Config.Gossip.Peers = append(r.Config.Gossip.Peers, fmt.Sprint("192.0.2.", i+1))
		}
		r.checkConfiguration(t.Context())
		hasWarning := slices.ContainsFunc(r.lines, func(l Line) bool { return l.Verdict == Warn && strings.Contains(l.Message, "at most 16") })
		if hasWarning != wantWarning {
			t.Errorf("%d members: got %v", members, r.lines)
		}
	}
}
