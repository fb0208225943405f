package main

import (
	"context"
	"fmt"
	"math"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/bench/figure"
	"headgate/bench/stage"
	"headgate/internal/process"
	"headgate/test/kit/netns"
	"headgate/test/kit/viplab"
)

// cpuLab is a client, edge hosts and a pod on one Ethernet.
type cpuLab struct {
	testing.TB
	*bench
	edge   *viplab.Lab
	client *netns.Namespace
	node   *netns.Namespace // of the pod
	pod    netip.AddrPort
	// common are the processes that work for every way: this one, which is client and pod, and ksoftirqd.
	common []int
}

func (l *cpuLab) check(err error) {
	if err != nil {
		l.Fatal(err)
	}
}

// measureCPU finds out how much CPU time each way adds to a direct connection between client and pod.
func measureCPU(ctx context.Context, b *bench) error {
	// The speed of a shared machine changes within seconds, so the ways take many short turns.
	rounds, scale := 71, 0.05
	if stage.Quick() {
		rounds = 11
	}
	return stage.Within(ctx, func(t testing.TB) { //nolint:contextcheck // that of t
		l := newCPULab(t, b)
		ways := l.startWays()
		added := map[[2]string][]float64{} // by way and workload
		var idle usage                     // of the pair's VIP process
		pair := map[[2]string][]usage{}    // by way and workload
		for round := range rounds {
			for _, work := range workloads() {
				direct := l.spent(way{address: l.pod, pids: ways[0].pids}, work, scale)
				idle.own, idle.wall = idle.own+direct.own, idle.wall+direct.wall
				for i := range ways {
					w := ways[(i+round)%len(ways)]
					key := [2]string{w.key, work.key}
					u := l.spent(w, work, scale)
					u.common -= direct.common
					added[key] = append(added[key], u.common+u.own)
					if (i+round)%len(ways) < pairWays {
						pair[key] = append(pair[key], u)
					}
				}
			}
		}
		idleShare := idle.own / idle.wall
		for key, turns := range pair {
			added[[2]string{key[0] + lessIdle, key[1]}] = withoutIdle(turns, idleShare)
		}
		for i := pairWays; i > 0; i-- {
			ways = slices.Insert(ways, i, way{key: ways[i-1].key + lessIdle, name: lessIdleName})
		}
		l.report(ways, rounds, func(way, work string) figure.Spread { return figure.SpreadOf(added[[2]string{way, work}]).Rounded(3) })
		l.result["idle_cores"] = math.Round(1000*idleShare) / 1000
		_, err := fmt.Fprintf(l.out, "Without traffic, the VIP process of the first row takes %.1f %% of a core\n", 100*idleShare)
		l.check(err)
	})
}

// lessIdle ends the key of a way of the pair without what heartbeats and checks cost, which depends on the time and not on the traffic.
const lessIdle, lessIdleName = "_less_idle", "the same, less idle CPU"

// usage is in seconds: CPU time of the common processes and of a way's own, and elapsed time.
type usage struct{ common, own, wall float64 }

// withoutIdle spreads the work of the process evenly over the turns. It comes in bursts, which a median would leave out.
func withoutIdle(turns []usage, idleShare float64) (added []float64) {
	var work float64
	for _, u := range turns {
		work += u.own - idleShare*u.wall
	}
	for _, u := range turns {
		added = append(added, u.common+max(work, 0)/float64(len(turns)))
	}
	return added
}

const clientNumber, podNumber = 201, 50

func newCPULab(t testing.TB, b *bench) *cpuLab {
	l := &cpuLab{TB: t, bench: b, pod: netip.AddrPortFrom(viplab.Address4(podNumber), viplab.PodPort), common: []int{os.Getpid()}}
	l.edge = newPair(t, b.headgate)
	l.edge.Start(t)
	l.useOneCore()
	l.client, l.node = l.host(clientNumber), l.host(podNumber)
	// With direct return, the pod's machine takes the packets as its own. What kube-proxy does on a node is no work of the edge.
	l.node.Sysctl(l, "net/ipv4/conf/all/arp_ignore", "1")
	l.node.Sysctl(l, "net/ipv4/conf/all/arp_announce", "2")
	l.startPod(l.node)
	return l
}

func (l *cpuLab) host(number int) *netns.Namespace {
	n := l.edge.Join(l, number)
	n.Sysctl(l, "net/ipv4/tcp_max_tw_buckets", "0") // or one round would use up the ports of the next
	return n
}

// useOneCore pins this process and its later children, until the part ends. Waking other cores costs more than forwarding does, and varies.
func (l *cpuLab) useOneCore() {
	core, _, err := stage.Cores()
	l.check(err)
	var before, one unix.CPUSet
	l.check(unix.SchedGetaffinity(0, &before))
	one.Set(core)
	pin := func(set *unix.CPUSet) {
		threads, _ := process.Host.Self().Threads()
		for _, id := range threads {
			_ = unix.SchedSetaffinity(id, set) // it may have ended
		}
	}
	procs := runtime.GOMAXPROCS(4) // client and pod block in system calls, and keep their Ps
	pin(&one)
	l.Cleanup(func() {
		pin(&before)
		runtime.GOMAXPROCS(procs)
	})
	all, _ := process.Host.All()
	for _, p := range all {
		if p.Name() == fmt.Sprintf("ksoftirqd/%d", core) {
			l.common = append(l.common, p.PID)
		}
	}
}

// spent runs a part of a workload, and returns the usage of the whole.
func (l *cpuLab) spent(w way, work workload, scale float64) usage {
	clock := func(pids []int) (sum time.Duration) {
		for _, pid := range pids {
			spent, err := stage.ProcessCPU(pid)
			l.check(err)
			sum += spent
		}
		return sum
	}
	l.check(l.Context().Err())
	common, own, began := clock(l.common), clock(w.pids), time.Now()
	if err := l.client.Do(func() error { return work.run(w.address, int(scale*float64(work.amount))) }); err != nil {
		l.Fatalf("%s through %s: %v", work.name, w.address, err)
	}
	return usage{(clock(l.common) - common).Seconds() / scale, (clock(w.pids) - own).Seconds() / scale, time.Since(began).Seconds() / scale}
}

func (l *cpuLab) report(ways []way, rounds int, added func(way, work string) figure.Spread) {
	var table figure.Table
	row := func(name string, cell func(workload) string) {
		cells := []string{name}
		for _, work := range workloads() {
			cells = append(cells, cell(work))
		}
		table.Row(cells...)
	}
	row("way", func(work workload) string { return work.name })
	for _, w := range ways {
		medians := map[string]float64{}
		l.result[w.key] = medians
		row(w.name, func(work workload) string {
			s := added(w.key, work.key)
			medians[work.key] = s.Median
			return fmt.Sprintf("%.3f (%.2f to %.2f)", s.Median, s.Min, s.Max)
		})
	}
	for _, r := range [][2]string{
		{"kernel", "kernel / best other proxy"}, {"kernel" + lessIdle, lessIdleName},
		{"direct_return", "direct return / best other proxy"}, {"direct_return" + lessIdle, lessIdleName},
		{"nftables_fwd", "one rule with fwd / best other proxy"},
	} {
		row(r[1], func(work workload) string {
			best := min(added("nginx_stream", work.key).Median, added("haproxy", work.key).Median, added("go_splice", work.key).Median)
			return fmt.Sprintf("%.2f", added(r[0], work.key).Median/best)
		})
	}
	row("process / nginx stream", func(work workload) string {
		return fmt.Sprintf("%.2f", added("process", work.key).Median/added("nginx_stream", work.key).Median)
	})
	_, err := fmt.Fprintf(l.out, "CPU seconds that the edge adds to a direct connection; all on one core, median of %d rounds (min to max)\n", rounds)
	l.check(err)
	l.check(table.Write(l.out))
}
