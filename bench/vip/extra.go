package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"headgate/bench/figure"
	"headgate/test/kit/labhost"
	"headgate/test/kit/viplab"
)

func (b *bench) measureClusterStarts(t testing.TB) {
	t.Helper()
	for range b.opts.starts {
		b.runAndCleanUp(t, b.measureOneClusterStart)
	}
}

func (b *bench) measureOneClusterStart(t testing.TB) {
	t.Helper()
	lab := viplab.New(t, viplab.Config{Binary: b.opts.headgate, Proxy: b.proxy, Hosts: []string{"a", "b", "c"}, VIPs: viplab.Web("")})
	addressWatcher := lab.Watch(t)
	for _, h := range lab.Hosts {
		h.StartProxy(t)
	}
	began := time.Now()
	for _, h := range lab.Hosts {
		h.SpawnVIP(t) // starts the VIP process without waiting for it, so that all hosts start at the same time
	}
	for _, h := range lab.Hosts {
		h.AwaitVIP(t)
	}
	lab.AwaitSettled(t)
	pause(t, time.Second) // Leave time for unwanted further moves of the VIP.
	addressChanges := addressWatcher.Events(t, viplab.Web4(), began)
	firstOwnedAt := addressChanges[0].At // The first change is that some host adds the VIP.
	b.results.starts = append(b.results.starts, figure.Milliseconds(firstOwnedAt.Sub(began)))
	b.results.flaps += addressWatcher.Ownership(t, viplab.Web4(), began).Changes - 1 // The first change, to the first owner, is expected.
}

func (b *bench) measureTakeovers(t testing.TB) {
	t.Helper()
	const count = 1000
	vips := viplab.ThousandAddresses()
	lab := viplab.New(t, viplab.Config{Binary: b.opts.headgate, Proxy: b.proxy, Hosts: []string{"a", "b"}, VIPs: vips})
	lab.Hosts[0].Settings = []string{"priority: 150"}
	lab.Start(t)
	// This client connects to the second host's own address, to show whether a takeover disturbs that host's other traffic.
	bystander := viplab.NewClient(t, lab.Client, viplab.Address4(lab.Hosts[1].Number), time.Millisecond)
	for range b.opts.takeovers {
		headgateContender{lab}.AwaitSettled(t)
		b.measureOneTakeover(t, lab, bystander, count)
	}
}

// measureOneTakeover moves count addresses to the second host (the takeover) and back (the failback). The bystander is a client that uses
// none of these addresses.
func (b *bench) measureOneTakeover(t testing.TB, lab *viplab.Lab, bystander *viplab.Client, count int) {
	t.Helper()
	first, second := lab.Hosts[0], lab.Hosts[1]
	pause(t, time.Second) // Let the first host finish its announcements.
	b.results.bystander.beforeTakeover.add(bystander.TakeAttempts(t))
	// Use a nested testing.TB, so that the recording of announcements is cleaned up right after this takeover.
	b.runAndCleanUp(t, func(t testing.TB) {
		announcements := viplab.RecordAnnouncements(t, lab.Client)
		mac := second.Namespace.HardwareAddr(t, viplab.Interface)
		began := time.Now()
		first.KillVIPAndProxy(t)
		waitUntil(t, "all addresses are announced", func() bool { return len(announcements.By(mac)) == count })
		var last time.Time
		for _, at := range announcements.By(mac) {
			if at.After(last) {
				last = at
			}
		}
		b.results.takeovers = append(b.results.takeovers, figure.Milliseconds(last.Sub(began)))
	})
	pause(t, time.Second) // Include the repeated announcements.
	b.results.bystander.duringTakeover.add(bystander.TakeAttempts(t))
	first.StartProxy(t)
	first.StartVIP(t)
	bystander.TakeAttempts(t) // Discard these attempts, which were slowed down by the start of the processes.
	headgateContender{lab}.AwaitSettled(t)
	pause(t, time.Second)
	b.results.bystander.duringFailback.add(bystander.TakeAttempts(t))
}

type bystanderStats struct {
	failed  int
	longest []float64 // the slowest attempt of each repetition, in ms
}

func (s *bystanderStats) add(attempts []viplab.Attempt) {
	longest := time.Duration(0)
	for _, a := range attempts {
		longest = max(longest, a.Ended.Sub(a.Began))
		if a.Error != "" {
			s.failed++
		}
	}
	s.longest = append(s.longest, figure.Milliseconds(longest))
}

func (s *bystanderStats) String() string {
	return fmt.Sprintf("%s ms, %d failed", formatSpread(s.longest), s.failed)
}

// cpuStress describes CPU contention that must not cause a false failover.
type cpuStress struct {
	duration        time.Duration
	hogs            int // number of busy-looping processes
	cpuLimitPercent int // the share of one CPU that the first host may use; 0 means no limit
}

const defaultHogs = 8

func (b *bench) measureUnderStress(t testing.TB) {
	t.Helper()
	lab := viplab.New(t, viplab.Config{
		Binary: b.opts.headgate, Proxy: b.proxy, Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true"),
	})
	addressWatcher := lab.Watch(t)
	lab.Start(t)
	if b.opts.stress.cpuLimitPercent > 0 {
		limitCPU(t, lab.Hosts[0], b.opts.stress.cpuLimitPercent)
	}
	for range b.opts.stress.hogs {
		startCPUHog(t)
	}
	began := time.Now()
	pause(t, b.opts.stress.duration)
	b.results.falseFailovers += addressWatcher.Ownership(t, viplab.Web4(), began).Changes +
		addressWatcher.Ownership(t, viplab.Web6(), began).Changes
	for _, h := range lab.Hosts {
		if b.results.falseFailovers > 0 {
			t.Logf("%s, whose VIP moved under load:\n%s", h.Name, h.Tail())
		}
		// Both hosts were alive all the time, so each report that the other host was silent or had crashed is false.
		for _, otherHost := range h.Status(t).Heartbeats {
			b.results.falseDetections += otherHost.Silences + otherHost.Crashes
		}
	}
}

func startCPUHog(t testing.TB) {
	t.Helper()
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

// limitCPU limits a host's VIP process and nginx to a percentage of one CPU. It uses cpu.max with cgroup v2.
// With cgroup v1, it uses cpu.cfs_quota_us, and the separate limit for real-time processes.
func limitCPU(t testing.TB, h *viplab.Host, percent int) {
	t.Helper()
	const period = 100000 // microseconds
	quota := period * percent / 100
	root := "/sys/fs/cgroup"
	limitFile, limit := "cpu.max", fmt.Sprintf("%d %d", quota, period)
	if isV2 := exists(filepath.Join(root, "cgroup.controllers")); !isV2 {
		root = filepath.Join(root, "cpu")
		limitFile, limit = "cpu.cfs_quota_us", fmt.Sprint(quota)
	}
	dir, err := os.MkdirTemp(root, "headgate-bench-") //nolint:usetesting // a control group, not a folder of files
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { // Move the processes out first, because only an empty cgroup can be removed.
		for _, pid := range hostPIDs(h) {
			_ = os.WriteFile(filepath.Join(root, "cgroup.procs"), fmt.Append(nil, pid), 0o600)
		}
		_ = os.Remove(dir)
	})
	writeFile(t, filepath.Join(dir, limitFile), limit, 0o600)
	const realTimePeriod = 1000000 // microseconds, the kernel's default
	if realTime := filepath.Join(dir, "cpu.rt_runtime_us"); exists(realTime) {
		writeFile(t, realTime, fmt.Sprint(realTimePeriod*percent/100), 0o600)
	}
	for _, pid := range hostPIDs(h) {
		writeFile(t, filepath.Join(dir, "cgroup.procs"), fmt.Sprint(pid), 0o600)
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func hostPIDs(h *viplab.Host) []int {
	return slices.Concat([]int{h.PID(), h.ProxyPID()}, labhost.Children(h.ProxyPID()))
}
