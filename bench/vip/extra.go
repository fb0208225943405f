package main

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"headgate/bench/figure"
	"headgate/bench/stage"
	"headgate/test/kit/labhost"
	"headgate/test/kit/viplab"
)

// measureClusterStarts repeatedly starts three hosts at once. It records how soon a host has the virtual IP (VIP), and how often the
// VIP changes hands afterwards.
func (b *bench) clusterStarts(t testing.TB) {
	t.Helper()
	for range b.plan.starts {
		b.inLab(t, b.clusterStart)
	}
}

func (b *bench) clusterStart(t testing.TB) {
	t.Helper()
	l := viplab.New(t, viplab.Config{Binary: b.plan.headgate, Proxy: b.proxy, Hosts: []string{"a", "b", "c"}, VIPs: viplab.Web("")})
	kernel := l.Watch(t)
	for _, h := range l.Hosts {
		h.StartProxy(t)
	}
	began := time.Now()
	for _, h := range l.Hosts {
		h.SpawnVIP(t)
	}
	for _, h := range l.Hosts {
		h.AwaitVIP(t)
	}
	l.Settled(t)
	pause(t, time.Second)
	owned := kernel.Events(t, viplab.Web4(), began)[0].At
	b.figures.starts = append(b.figures.starts, figure.Milliseconds(owned.Sub(began)))
	b.figures.flaps += kernel.Shares(t, viplab.Web4(), began).Changes - 1
}

// The takeover benchmark uses 1,000 addresses, in groups that each move as a unit.
const (
	groups  = 40
	members = 25
)

// thousandVIPs returns these groups, and the total number of addresses.
func thousand() ([]viplab.VIP, int) {
	var vips []viplab.VIP
	for g := range groups {
		v := viplab.VIP{Name: fmt.Sprintf("g%d", g), Settings: "preemptDelay: 1s"}
		for m := range members {
			v.Addresses = append(v.Addresses, netip.AddrFrom4([4]byte{10, 64, byte(g), byte(m + 1)}).String())
		}
		vips = append(vips, v)
	}
	return vips, groups * members
}

// measureTakeovers kills the owner of 1,000 addresses, and measures the time until the other host has announced them all.
func (b *bench) takeovers(t testing.TB) {
	t.Helper()
	vips, count := thousand()
	l := viplab.New(t, viplab.Config{Binary: b.plan.headgate, Proxy: b.proxy, Hosts: []string{"a", "b"}, VIPs: vips})
	l.Hosts[0].Settings = []string{"priority: 150"}
	l.Start(t)
	// This client connects to the second host's own address, to show whether a takeover disturbs that host's other traffic.
	others := viplab.NewClient(t, l.Client, viplab.Address4(l.Hosts[1].Number), time.Millisecond)
	for range b.plan.takeovers {
		headgate{l}.Settled(t)
		b.takeover(t, l, others, count)
	}
}

func (b *bench) takeover(t testing.TB, l *viplab.Lab, others *viplab.Client, count int) {
	t.Helper()
	first, second := l.Hosts[0], l.Hosts[1]
	pause(t, time.Second) // Let the first host finish its announcements.
	b.figures.beside.quiet.add(others.Cut(t))
	if err := stage.Within(t.Context(), func(t testing.TB) {
		heard := viplab.Announced(t, l.Client)
		mac := second.Namespace.HardwareAddr(t, viplab.Interface)
		began := time.Now()
		first.KillBoth(t)
		until(t, "all addresses are announced", func() bool { return len(heard.By(mac)) == count })
		var last time.Time
		for _, at := range heard.By(mac) {
			if at.After(last) {
				last = at
			}
		}
		b.figures.takeovers = append(b.figures.takeovers, figure.Milliseconds(last.Sub(began)))
	}); err != nil {
		t.Fatal(err)
	}
	pause(t, time.Second) // Include the repeated announcements.
	b.figures.beside.taken.add(others.Cut(t))
	first.StartProxy(t)
	first.StartVIP(t)
	others.Cut(t) // Discard these attempts, which were slowed down by the start of the processes.
	headgate{l}.Settled(t)
	pause(t, time.Second)
	b.figures.beside.back.add(others.Cut(t))
}

// bystanderStats records the failures and delays of the client that does not use the moving addresses.
type waits struct {
	failed  int
	longest []float64 // the slowest attempt of each repetition, in ms
}

func (w *waits) add(attempts []viplab.Attempt) {
	longest := time.Duration(0)
	for _, a := range attempts {
		longest = max(longest, a.Ended.Sub(a.Began))
		if a.Error != "" {
			w.failed++
		}
	}
	w.longest = append(w.longest, figure.Milliseconds(longest))
}

func (w *waits) String() string { return fmt.Sprintf("%s ms, %d failed", spread(w.longest), w.failed) }

// cpuStress describes CPU contention that must not cause a false failover.
type load struct {
	lasts time.Duration
	hogs  int // number of busy-looping processes
	quota int // percent of one CPU for the first host; 0: no limit
}

const hogs = 8

// measureUnderStress runs two healthy hosts under CPU contention, and counts VIP moves and false failure detections.
func (b *bench) underLoad(t testing.TB) {
	t.Helper()
	l := viplab.New(t, viplab.Config{Binary: b.plan.headgate, Proxy: b.proxy, Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	kernel := l.Watch(t)
	l.Start(t)
	if b.plan.load.quota > 0 {
		limitCPU(t, l.Hosts[0], b.plan.load.quota)
	}
	for range b.plan.load.hogs {
		hog := exec.CommandContext(t.Context(), "/bin/sh", "-c", "while :; do :; done")
		hog.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
		if err := hog.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			_ = hog.Process.Kill()
			_ = hog.Wait()
		})
	}
	began := time.Now()
	pause(t, b.plan.load.lasts)
	b.figures.moved += kernel.Shares(t, viplab.Web4(), began).Changes + kernel.Shares(t, viplab.Web6(), began).Changes
	for _, h := range l.Hosts {
		if b.figures.moved > 0 {
			t.Logf("%s, whose VIP moved under load:\n%s", h.Name, h.Tail())
		}
		for _, p := range h.Status(t).Detectors {
			b.figures.silent += p.Silences + p.Crashes
		}
	}
}

// limitCPU limits a host's VIP process and nginx to a percentage of one CPU. It uses cpu.max with cgroup v2.
// With cgroup v1, it uses cpu.cfs_quota_us, and the separate limit for real-time processes.
func limitCPU(t testing.TB, h *viplab.Host, percent int) {
	t.Helper()
	const period = 100000 // microseconds
	root, file, text := "/sys/fs/cgroup", "cpu.max", fmt.Sprintf("%d %d", period*percent/100, period)
	if !exists(filepath.Join(root, "cgroup.controllers")) {
		root, file, text = filepath.Join(root, "cpu"), "cpu.cfs_quota_us", fmt.Sprint(period*percent/100)
	}
	dir, err := os.MkdirTemp(root, "headgate-bench-") //nolint:usetesting // a control group, not a folder of files
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { // Move the processes out first, because only an empty cgroup can be removed.
		for _, pid := range processes(h) {
			_ = os.WriteFile(filepath.Join(root, "cgroup.procs"), fmt.Append(nil, pid), 0o600)
		}
		_ = os.Remove(dir)
	})
	write(t, filepath.Join(dir, file), text, 0o600)
	const realTimePeriod = 1000000 // microseconds, the kernel's default
	if realTime := filepath.Join(dir, "cpu.rt_runtime_us"); exists(realTime) {
		write(t, realTime, fmt.Sprint(realTimePeriod*percent/100), 0o600)
	}
	for _, pid := range processes(h) {
		write(t, filepath.Join(dir, "cgroup.procs"), fmt.Sprint(pid), 0o600)
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// hostPIDs returns the process IDs of a host's VIP process and of nginx.
func processes(h *viplab.Host) []int {
	return slices.Concat([]int{h.PID(), h.ProxyPID()}, labhost.Children(h.ProxyPID()))
}
