// Command vip implements `make bench-vip`. It measures the outage that clients see when the host that owns a virtual IP (VIP) stops,
// dies, loses its network or hangs. It covers failover by ARP and by BGP, and compares headgate with keepalived.
//
// Each host is a network namespace with the real headgate and nginx (test/kit/viplab). A client opens a new IPv4 connection every 1
// ms, and a new IPv6 connection every 2 ms. See docs/performance.md.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"headgate/bench/stage"
	"headgate/config"
	"headgate/test/kit/viplab"
	"headgate/vip/speaker"
)

type options struct {
	headgate          string
	repeats           int           // repetitions of each failure event with headgate
	keepalivedRepeats int           // repetitions with keepalived
	events            string        // regular expression that selects events
	longPause         time.Duration // how long a frozen process stays suspended
	stress            cpuStress     // the CPU load under which no VIP may move; its "hogs" are processes that use all the CPU they can
	faultRepeats      int           // repetitions of each short fault and death, for each contender
	faultLabs         int           // how many of those run at the same time
	busy              busyOptions
	openConnections   int // long-lived connections per IP family
	starts            int // repetitions of starting three hosts at once
	takeovers         int // repetitions of the takeover of 1,000 addresses
	moves             int // number of consecutive planned VIP moves
	keepalived        bool
	advertInterval    time.Duration // keepalived's advert_int
	router            string        // the BGP router's software, "frr" or "bird"; "" for no BGP
	sizes             []int         // numbers of hosts for the scaling measurements
	groupTime         time.Duration // idle phase of a scaling measurement; the load phase is twice as long
}

func (o *options) setSizes(text string) error {
	o.sizes = nil
	for word := range strings.SplitSeq(text, ",") {
		n, err := strconv.Atoi(word)
		if err != nil || n < 2 || n > speaker.MaxHosts {
			return fmt.Errorf("write numbers from 2 to %d", speaker.MaxHosts)
		}
		o.sizes = append(o.sizes, n)
	}
	return nil
}

func main() {
	opts := options{
		repeats: 7, keepalivedRepeats: 7, longPause: 10 * time.Second, stress: cpuStress{duration: time.Minute, hogs: defaultHogs},
		faultRepeats: 5, faultLabs: 4, openConnections: 50, starts: 7, takeovers: 7, moves: 20, keepalived: true,
		router: string(viplab.FRR), sizes: []int{2, 4, 8, speaker.MaxHosts}, groupTime: 15 * time.Second,
		// A service with 200 connections a second has 24,000 entries in TIME_WAIT.
		busy: busyOptions{repeats: 1, closed: 24_000, keepFlows: time.Duration(config.Default().VIP.KeepFlows)},
	}
	if stage.Quick() {
		opts.repeats = 1
		opts.keepalivedRepeats = 1
		opts.faultRepeats = 0 // They take minutes even once.
		opts.busy.closed = 2000
		opts.busy.keepFlows = 12 * time.Second // It must outlast the preempt delay, as the default does.
		opts.starts = 1
		opts.takeovers = 1
		opts.longPause = 3500 * time.Millisecond
		opts.stress.duration = 2 * time.Second
		opts.sizes = []int{4}
		opts.groupTime = time.Second
		opts.moves = 0 // A quick run measures in parallel, and the many requests of the planned moves would disturb the other measurements.
	}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-vip", CorePolicy: stage.ShareAllCores, Binaries: []stage.Binary{stage.Headgate(&opts.headgate)},
		Flags: func(flags *flag.FlagSet) {
			flags.IntVar(&opts.repeats, "repeats", opts.repeats, "`times` that each event is played")
			flags.IntVar(&opts.keepalivedRepeats, "rivals", opts.keepalivedRepeats, "`times` for keepalived")
			flags.IntVar(&opts.faultRepeats, "fault-repeats", opts.faultRepeats, "`times` that each of faults/… is played, for each contender")
			flags.IntVar(&opts.faultLabs, "fault-labs", opts.faultLabs, "`number` of those that are played at once")
			flags.IntVar(&opts.busy.repeats, "busy-repeats", opts.busy.repeats, "`times` that each of busy/… is played, for each contender")
			flags.DurationVar(&opts.busy.keepFlows, "keep-flows", opts.busy.keepFlows, "vip.keepFlows in busy/…, which watches for a longer `time`")
			flags.StringVar(&opts.busy.earlier, "earlier", "", "absolute `path` of an earlier release's binary, to measure in busy/… too")
			flags.IntVar(&opts.moves, "moves", opts.moves, "`number` of moves in planned_moves, with 5,000 requests for each")
			flags.BoolVar(&opts.keepalived, "keepalived", opts.keepalived, "measure keepalived, too")
			flags.DurationVar(&opts.advertInterval, "advert-interval", time.Second, "keepalived's advert_int, a `time` in steps of 10ms")
			flags.DurationVar(&opts.stress.duration, "load", opts.stress.duration, "`time` under load in which nothing may move")
			flags.IntVar(&opts.stress.hogs, "hogs", opts.stress.hogs, "`number` of processes that want all of the CPU meanwhile; 0: a soak")
			flags.IntVar(&opts.stress.cpuLimitPercent, "quota", opts.stress.cpuLimitPercent,
				"`percent` of one CPU that the first host gets meanwhile; 0: no limit")
			flags.StringVar(&opts.router, "router", opts.router, "`software` of the BGP router: frr or bird; empty: no BGP")
			flags.Func("hosts", "`sizes` of the groups in bgp_groups and group_limits, such as 2,16", opts.setSizes)
			flags.StringVar(&opts.events, "events", "", "`regular expression` of the events, such as ^bgp_all/ or ^faults/headgate/; empty: all")
		},
		Run: func(ctx context.Context, _ *stage.Stage, out io.Writer) error {
			results, err := measure(ctx, opts)
			if err != nil {
				return err
			}
			return report(ctx, out, opts, results)
		},
	}.Main())
}
