package vipd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	"github.com/prometheus/common/expfmt"
	"go.uber.org/goleak"

	"headgate/api/vipclient"
	"headgate/api/vipmetrics"
	"headgate/config"
	"headgate/gateway/bgpconfig"
	"headgate/group/gossip"
	"headgate/internal/socket"
	"headgate/sync/backend/noderoutes"
	"headgate/vip/bgp"
	"headgate/vip/heartbeat"
	"headgate/vip/speaker"
)

var update = flag.Bool("update", false, "rewrite the golden files")

func TestMain(m *testing.M) {
	flag.Parse()
	goleak.VerifyTestMain(m)
}

func fixedTime() time.Time { return time.Date(2026, 11, 29, 12, 0, 0, 0, time.UTC) }

// healthyStatus returns the status of a host that owns one of two VIPs and receives heartbeats from the other host. edge1 took over
// 192.0.2.10 a minute ago, when edge2 crashed.
func healthyStatus() vipclient.Status {
	now := fixedTime()
	s := vipclient.Status{
		Version: "v1", PID: 7, Started: now.Add(-time.Hour), Time: now, Scheduler: "SCHED_RR 10",
		Status: speaker.Status{
			Host: "edge1", Ready: true, Health: "the proxy serves a complete revision",
			VIPs: []speaker.VIPStatus{
				{
					Name: "192.0.2.10", Addresses: []string{"192.0.2.10/32 eth0"}, State: speaker.Active, Owner: "edge1", Term: 3,
					Since:  now.Add(-time.Minute),
					Reason: speaker.OwnerCrashed, Priority: 100, Able: true, Intent: "serves it", Takeovers: 2,
					Views: []speaker.View{
						{Host: "edge1", Claim: "active", Able: true, Priority: 100, Term: 3},
						{Host: "edge2", Claim: "none", Able: true, Priority: 90, Term: 3},
					},
				},
				{
					Name: "web", Addresses: []string{"192.0.2.11/32 eth0", "2001:db8::11/128 eth0"}, State: speaker.Backup, Owner: "edge2", Term: 1,
					Since: now.Add(-time.Hour), Reason: speaker.Started, Priority: 100, Able: true, Intent: "stands by",
				},
			},
			Members: []speaker.MemberStatus{{Host: "edge2", Alive: true, Since: now.Add(-time.Hour), Ready: true}},
			RecentTransitions: []speaker.Transition{
				{
					VIP: "192.0.2.10", From: speaker.Backup, To: speaker.Active, Term: 3, Reason: speaker.OwnerCrashed, Member: "edge2",
					Detail: "its session ended", At: now.Add(-time.Minute),
				},
			},
		},
		Heartbeats: []heartbeat.MemberStatus{{
			Host: "edge2", Address: netip.MustParseAddrPort("10.0.0.12:7947"), Verdict: heartbeat.Up, VerdictName: "up", Crashes: 1,
			Channels: []heartbeat.DetectorStatus{{Channel: heartbeat.Session, LastReceived: now.Add(-20 * time.Millisecond), Heartbeats: 9}},
		}},
		Gossip: &gossip.Status{
			Members: []gossip.Member{{Name: "edge1"}, {Name: "edge2"}}, Counts: map[gossip.Kind]uint64{gossip.UDPBlocked: 1},
		},
		Flows:  []vipclient.Flow{{VIP: "192.0.2.10", Role: "forwarding", To: "10.0.0.12", Until: now.Add(4 * time.Minute)}},
		Counts: []vipclient.Count{{VIP: "192.0.2.10", State: "active", Reason: speaker.OwnerCrashed, Count: 2}},
	}
	s.Diagnose()
	return s
}

// brokenStatus returns a status with as many simultaneous problems as possible. The values only need to exercise every part of the output,
// and do not describe one plausible incident.
func brokenStatus() vipclient.Status {
	s := healthyStatus()
	s.Ready, s.Health = false, "the proxy has not responded for 100ms"
	s.Draining, s.Stopping, s.HasLongLifetime = true, true, true
	s.Stalls = 2
	s.VIPs[0] = speaker.VIPStatus{
		Name: "192.0.2.10", Addresses: []string{"192.0.2.10/32 eth0"}, State: speaker.Backup, Reason: speaker.Started, Priority: 100,
		Since: fixedTime(), OccupantMAC: "aa:00:00:00:00:01", Intent: "refuses to take it", Released: true,
		Obstacle:  "eth0 is down or does not exist",
		Conflicts: 4, RivalMAC: "aa:00:00:00:00:01",
	}
	s.VIPs[1].Owner, s.VIPs[1].Intent, s.VIPs[1].Pinned = "", "waits for the proxy", true
	s.Members = []speaker.MemberStatus{
		{
			Host: "edge2", Reason: "nothing for 150ms\nVIP fake", Since: fixedTime().Add(-time.Second), Crashed: true, Draining: true, Leaving: true,
		},
		{Host: "edge3", Alive: true, Since: fixedTime().Add(-time.Second)}, {Host: "edge4", Alive: true, Ready: true, Error: "version 2"},
	}
	s.Heartbeats[0].Channels[0].Lost = true
	s.Heartbeats = append(s.Heartbeats, heartbeat.MemberStatus{Host: "edge9", Address: netip.MustParseAddrPort("10.0.0.19:7947")})
	s.RejectedSenders = []heartbeat.RejectedSender{
		{Channel: heartbeat.UDP, From: "10.0.0.99:1", Count: 3, Last: fixedTime(), Reason: "made with a key that this host does not have"},
	}
	s.Gossip.Clash = "another host is called edge1"
	s.Gossip.Conditions = []gossip.Condition{{Kind: gossip.WrongKey, Peer: "10.0.0.12", Message: "it has another key"}}
	s.Diagnose()
	return s
}

// The golden files are also the input of the tests that format the status for the command line.
func TestStatusJSONMatchesGoldenFiles(t *testing.T) {
	for name, s := range map[string]vipclient.Status{"healthy": healthyStatus(), "broken": brokenStatus()} {
		t.Run(name, func(t *testing.T) {
			out, err := json.MarshalIndent(s, "", "  ")
			if err != nil {
				t.Fatal(err)
			}
			out = append(out, '\n')
			file := filepath.Join("testdata", name+".json")
			if *update {
				if err := os.WriteFile(file, out, 0o600); err != nil {
					t.Fatal(err)
				}
			}
			want, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(string(want), string(out)); diff != "" {
				t.Errorf("%s (-want +got; -update rewrites):\n%s", file, diff)
			}
		})
	}
}

func TestMetrics(t *testing.T) {
	families, err := newMetricsRegistry(func() vipclient.Status {
		s := brokenStatus()
		s.BGP = []bgpconfig.Session{{Peer: "tor", Established: true, BFD: "down"}}
		return s
	}).Gather()
	if err != nil {
		t.Fatal(err)
	}
	var text bytes.Buffer
	gathered := map[string]bool{}
	for _, f := range families {
		if strings.HasPrefix(f.GetName(), "headgate_") {
			gathered[f.GetName()] = true
			if _, err := expfmt.MetricFamilyToText(&text, f); err != nil {
				t.Fatal(err)
			}
		}
	}
	for _, want := range []string{
		`headgate_vip_conflicts_total{vip="192.0.2.10"} 4`,
		`headgate_vip_transitions_total{reason="owner-crashed",state="active",vip="192.0.2.10"} 2`,
		`headgate_vip_proxy_ready 0`, `headgate_vip_owned{vip="web"} 0`, `headgate_vip_peer_alive{peer="edge3"} 1`, `headgate_vip_stalls_total 2`,
		`headgate_detect_deaths_total{peer="edge2",verdict="crashed"} 1`, `headgate_detect_lost{detector="session",peer="edge2"} 1`,
		`headgate_bgp_session_up{peer="tor"} 1`, `headgate_bgp_bfd_up{peer="tor"} 0`,
		`headgate_vip_kept_flows{role="forwarding"} 1`, `headgate_gossip_members 2`, `headgate_gossip_conditions_total{kind="UDPBlocked"} 1`,
	} {
		if !strings.Contains(text.String(), want+"\n") {
			t.Errorf("no %s in\n%s", want, text.String())
		}
	}
	for _, d := range vipmetrics.MetricDocs() {
		if !gathered[d.Name] {
			t.Errorf("%s is documented and not gathered", d.Name)
		}
	}
	problems, err := promlint.New(&text).Lint()
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range problems {
		t.Errorf("%s: %s", p.Metric, p.Text)
	}
}

// fakeHost replaces the kernel and the network. No other machine responds to its probes.
type fakeHost struct {
	mu   sync.Mutex // guards held
	held []speaker.Address
}

func (f *fakeHost) Apply(desired []speaker.Address, _ time.Duration) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.held = desired
	return nil
}

func (f *fakeHost) Held() ([]speaker.Address, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.held, nil
}
func (*fakeHost) Link(string) (speaker.Link, error) { return speaker.Link{Up: true}, nil }
func (*fakeHost) Remove([]netip.Addr) error         { return nil }
func (*fakeHost) Announce(speaker.Address) error    { return nil }
func (*fakeHost) Watch([]speaker.Address)           {}
func (*fakeHost) Publish([]byte)                    {}
func (*fakeHost) Probe(context.Context, speaker.Address) (net.HardwareAddr, bool, error) {
	return nil, false, nil
}

// startTestProcess runs a speaker (the state machine that moves VIPs) on a fake host, behind a real command socket. It returns once
// the host, edge1, owns the VIP "web".
func startTestProcess(t *testing.T) config.Config {
	t.Helper()
	c := config.Default()
	c.RuntimeDir = filepath.Join(t.TempDir(), "run")
	paths := vipclient.PathsOf(c)
	s, err := openSocket(t.Context(), paths)
	if err != nil {
		t.Fatal(err)
	}
	p := &Process{
		routers: &bgpAnnouncer{sessions: bgp.New("edge1", slog.New(slog.DiscardHandler))},
		routes:  new(noderoutes.Reconciler), host: "edge1", version: "v1",
		log: slog.New(slog.DiscardHandler), paths: paths, socket: s, transitionCounts: newTransitionCounts(),
		drainer: newDrainer(c, "edge1", "", nil),
	}
	proxyHealth := make(chan speaker.Health)
	host := &fakeHost{}
	p.speaker, err = speaker.New(speaker.Config{
		Host: "edge1", Kernel: host, Wire: host, Publisher: host, Log: p.log, Health: proxyHealth, Observe: p.transitionCounts.count,
		VIPs: []speaker.VIP{{Name: "web", Addresses: []speaker.Address{
			{IP: netip.MustParseAddr("192.0.2.10"), Bits: 32, Interface: "eth0"},
			{IP: netip.MustParseAddr("2001:db8::10"), Bits: 128, Interface: "eth0"},
		}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 2)
	go func() { ended <- p.speaker.Run(ctx) }()
	go func() { ended <- p.serveSocket(ctx) }()
	proxyHealth <- speaker.Health{Ready: true, Reason: "ready"}
	t.Cleanup(func() {
		cancel()
		if err := errors.Join(<-ended, <-ended, p.socket.Close()); err != nil {
			t.Error(err)
		}
	})
	eventually(t, "it owns the VIP", func() bool { return len(ownedVIPs(p.status())) == 1 })
	return c
}

// The commands run in order against a single host, so each sees the effect of the previous ones.
func TestCommands(t *testing.T) {
	c := startTestProcess(t)
	paths := vipclient.PathsOf(c)
	s, err := vipclient.FetchStatus(t.Context(), paths)
	if err != nil {
		t.Fatal(err)
	}
	if s.Host != "edge1" || s.VIPs[0].Owner != "edge1" {
		t.Errorf("want edge1 as both the host and the VIP's owner: %+v", s)
	}
	// Each entry of s.Counts counts the transitions of one VIP to one state, for one reason. Each transition has happened only once so far.
	if last := s.Counts[len(s.Counts)-1]; last.Count != 1 {
		t.Errorf("the last transition counter is %+v, want a count of 1", last)
	}
	for _, step := range []struct {
		command string
		args    vipclient.Order
		want    string // the message for the administrator, or the text of the error
		wantErr error
	}{
		{"move", vipclient.Order{VIP: "192.0.2.10", Host: "edge1"}, "192.0.2.10 is now on edge1", nil},
		{"move", vipclient.Order{VIP: "2001:DB8:0::10", Host: "edge1"}, "2001:db8::10 is now on edge1", nil},
		{
			"move", vipclient.Order{VIP: "web", Host: "edge2"},
			`not done: web cannot be moved to edge2: no host of that name is known: write one of ["edge1"]`, vipclient.ErrRefused,
		},
		{"move", vipclient.Order{VIP: "x", Host: "edge1"}, `not done: no VIP is called "x": write one of ["web"]`, vipclient.ErrRefused},
		{"drain", vipclient.Order{}, "drained, but no other host can serve web: it stays here until one can", nil},
		{
			"move", vipclient.Order{VIP: "web", Host: "edge1"}, "not done: web cannot be moved to edge1: it is draining: undrain it first",
			vipclient.ErrRefused,
		},
		{"undrain", vipclient.Order{}, "undrained: this host takes VIPs again", nil},
		{"release", vipclient.Order{VIP: "web"}, "web is released; no other host can serve it", nil},
	} {
		got, err := vipclient.Command(t.Context(), paths, step.command, step.args)
		if err != nil {
			got = err.Error()
		}
		if got != step.want || !errors.Is(err, step.wantErr) {
			t.Errorf("%s %+v: %q, want %q", step.command, step.args, got, step.want)
		}
	}
	// drain creates this file, and undrain must have removed it.
	if _, err := os.Stat(paths.Drained); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the drain marker file still exists: %v", err)
	}
	// While the process runs, its lock keeps out both a second process and Cleanup, which removes the addresses after the process has ended.
	_, err = openSocket(t.Context(), paths)
	lockHolder := fmt.Sprintf("PID %d holds", os.Getpid())
	if !errors.Is(err, ErrRunning) || !strings.Contains(err.Error(), lockHolder) {
		t.Errorf("a second process: %v", err)
	}
	if _, err := Cleanup(c, slog.New(slog.DiscardHandler)); !errors.Is(err, ErrRunning) {
		t.Errorf("Cleanup while the process is running: %v", err)
	}
}

func TestStatusAndCleanupWithoutARunningProcess(t *testing.T) {
	c := config.Default()
	c.RuntimeDir = t.TempDir()
	_, err := vipclient.FetchStatus(t.Context(), vipclient.PathsOf(c))
	if !errors.Is(err, socket.ErrUnreachable) || !strings.Contains(err.Error(), "'headgate vip run' does not run") {
		t.Error(err)
	}
	if text, err := Cleanup(c, slog.New(slog.DiscardHandler)); err != nil || !strings.Contains(text, "nothing to clean up") {
		t.Errorf("%q, %v", text, err)
	}
}

// Cleanup runs after the VIP process has ended, and normally removes the VIPs' addresses. If no other host could take them over, it must
// leave them in place.
func TestCleanupKeepsVIPsThatNoOtherHostCanTake(t *testing.T) {
	c := config.Default()
	c.RuntimeDir = t.TempDir()
	paths := vipclient.PathsOf(c)
	if err := os.Mkdir(paths.Dir, 0o750); err != nil {
		t.Fatal(err)
	}
	k := &kernel{keepVIPsMarkerFile: paths.KeepVIPsMarker, longLifetime: longLifetime, log: slog.New(slog.DiscardHandler)}
	// While no other host can take over, the process gives its addresses the long lifetime in the kernel. updateMarker then creates a marker
	// file, which tells Cleanup to keep them.
	k.updateMarker(longLifetime)
	if text, err := Cleanup(c, slog.New(slog.DiscardHandler)); err != nil || !strings.HasPrefix(text, "the addresses stay") {
		t.Errorf("%q, %v", text, err)
	}
	k.updateMarker(2 * time.Second) // the short lifetime, which removes the marker
	if text, err := Cleanup(c, slog.New(slog.DiscardHandler)); err != nil || text != "the addresses of the VIPs are removed" {
		t.Errorf("%q, %v", text, err)
	}
}

// The vip.notify hook runs once per transition, in order, with the same arguments as a keepalived notify script. No shell interprets
// the arguments, so "first; rm" and "$(id)" arrive unchanged.
func TestHooks(t *testing.T) {
	dir := t.TempDir()
	out := filepath.Join(dir, "calls")
	script := filepath.Join(dir, "hook")
	// Each run of the script appends one line to the file, with a "|" after every argument.
	if err := os.WriteFile(script, []byte("#!/bin/sh\nprintf '%s|' \"$@\" >> "+out+"\necho >> "+out+"\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	h := newHooks([]string{script, "first; rm"}, slog.New(slog.DiscardHandler))
	for _, tr := range []speaker.Transition{
		{VIP: "web", To: speaker.Backup, Reason: speaker.Started, Priority: 100},
		{VIP: "$(id)", To: speaker.Active, Reason: speaker.Vacant, Priority: 150},
		{VIP: "web", To: speaker.Init, Reason: speaker.Stalled, Priority: 1},
		{VIP: "web", To: speaker.Backup, Reason: speaker.LinkDown, Priority: 1},
		{VIP: "web", To: speaker.Backup, Reason: speaker.Stopped, Priority: 254},
	} {
		h.enqueue(tr)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // run still delivers the queued transitions before it returns
	if err := h.run(ctx); err != nil {
		t.Fatal(err)
	}
	got, err := os.ReadFile(out)
	if err != nil {
		t.Fatal(err)
	}
	// Each line has the configured argument, the word INSTANCE, the VIP, keepalived's name for the new state, and the priority. The reasons
	// Stalled and LinkDown give the state FAULT, and Stopped gives STOP.
	want := "first; rm|INSTANCE|web|BACKUP|100|\n" +
		"first; rm|INSTANCE|$(id)|MASTER|150|\n" +
		"first; rm|INSTANCE|web|FAULT|1|\n" +
		"first; rm|INSTANCE|web|FAULT|1|\n" +
		"first; rm|INSTANCE|web|STOP|254|\n"
	if diff := cmp.Diff(want, string(got)); diff != "" {
		t.Error(diff)
	}
}

func TestHooksThatFail(t *testing.T) {
	var log bytes.Buffer
	for _, argv := range [][]string{{"/bin/ls", "/no-such-folder"}, {"/no-such-program"}} {
		h := newHooks(argv, slog.New(slog.NewTextHandler(&log, nil)))
		// Overflow the queue, and then discard all entries but one, so that the hook runs only once.
		for range maxWaiting + 1 {
			h.enqueue(speaker.Transition{VIP: "web", To: speaker.Active})
		}
		for len(h.queue) > 1 {
			<-h.queue
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel() // run still delivers the queued transition before it returns
		if err := h.run(ctx); err != nil {
			t.Fatal(err)
		}
	}
	for _, want := range []string{"no-such-folder", "fork/exec /no-such-program", "vip.notify is too slow"} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("no %q in %s", want, log.String())
		}
	}
}

// At shutdown, a hanging hook and its children are killed after a short grace period. The log lists the undelivered transitions, and
// contains only a small part of the hook's megabyte of output.
func TestAHookThatHangsEndsWithTheProcess(t *testing.T) {
	var log bytes.Buffer
	finishedMarker := filepath.Join(t.TempDir(), "late")
	// The shell receives the path of the marker as $0, and creates the marker only if the hook runs to its end.
	h := newHooks([]string{"/bin/sh", "-c", "yes | head -c 1000000; sleep 100 & sleep 100; touch \"$0\"", finishedMarker},
		slog.New(slog.NewTextHandler(&log, nil)))
	h.grace = 300 * time.Millisecond
	const changes = 3
	for range changes {
		h.enqueue(speaker.Transition{VIP: "web", To: speaker.Active})
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := h.run(ctx); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(finishedMarker); err == nil {
		t.Error("the process waited for the hook")
	}
	text := log.String()
	if strings.Count(text, "vip.notify failed") != 1 {
		t.Errorf("want one failed hook in the log:\n%.4096s", text)
	}
	if strings.Count(text, "a change is not reported") != changes-1 {
		t.Errorf("want all changes but the first logged as undelivered:\n%.4096s", text)
	}
	if len(text) > 4096 {
		t.Errorf("the log has %d bytes, want at most 4096", len(text))
	}
}

// parseMember reads a host's gossip metadata, which has the form "vip=PORT ADDRESS...". Each case expects the host's heartbeat address, and
// then the list of its own IP addresses. Without a valid port, the heartbeat address has the default port 7947.
func TestParseMember(t *testing.T) {
	gossipAddress := netip.MustParseAddrPort("10.0.0.2:7946")
	for meta, want := range map[string]string{
		"":                                    "10.0.0.2:7947 []",
		"vip=7000":                            "10.0.0.2:7000 []",
		"vip=x":                               "10.0.0.2:7947 []",
		"vip=":                                "10.0.0.2:7947 []",
		"vip=0":                               "10.0.0.2:7947 []",
		"vip=7947 192.0.2.1 fe80::1 nonsense": "10.0.0.2:7947 [192.0.2.1 fe80::1]",
		"other":                               "10.0.0.2:7947 []",
	} {
		m := parseMember(gossip.Member{Name: "edge2", Address: gossipAddress, Meta: []byte(meta)}, 7947)
		if got := fmt.Sprint(m.heartbeatAddress, " ", m.linkAddresses); got != want {
			t.Errorf("%q gives %s, want %s", meta, got, want)
		}
	}
}

func TestUnitStatusText(t *testing.T) {
	s := healthyStatus().Status
	if got, want := unitStatusText(s), "owns 1 of 2 VIPs (192.0.2.10); 1 other hosts"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
	s.Draining = true
	if got := unitStatusText(s); !strings.HasSuffix(got, "; drained") {
		t.Error(got)
	}
}
