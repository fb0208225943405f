package main

import (
	"fmt"
	"io"
	"slices"
	"testing"
	"time"

	"headgate/bench/figure"
	"headgate/bench/stage"
	"headgate/test/kit/viplab"
)

// headgateWithBGP is a set of headgate hosts that announce their virtual IP (VIP) to a router by BGP.
type headgateWithBGP struct {
	headgateContender
	hosts []*viplab.Host // the hosts that should announce the VIP when nothing has failed
}

func newHeadgateWithBGP(lab *viplab.Lab, announcedBy string) headgateWithBGP {
	announcingHosts := lab.Hosts
	if announcedBy == "owner" {
		announcingHosts = lab.Hosts[:1]
	}
	return headgateWithBGP{headgateContender: headgateContender{lab}, hosts: announcingHosts}
}

func (b headgateWithBGP) AwaitSettled(t testing.TB) {
	const noSettings = ""
	webVIP := viplab.Web(noSettings)[0]
	b.lab.AwaitRoutes(t, webVIP.Addrs(), b.hosts...)
	b.lab.AwaitSettled(t)
}

// newBGPLab creates a simulated network with the named hosts and a BGP router.
// announcedBy says which hosts announce the VIP: "all", or only its "owner".
func (b *bench) newBGPLab(t testing.TB, announcedBy string, hosts ...string) *viplab.Lab {
	t.Helper()
	return viplab.New(t, b.bgpLabConfig(announcedBy, hosts...))
}

func (b *bench) bgpLabConfig(announcedBy string, hosts ...string) viplab.Config {
	return viplab.Config{
		Binary: b.opts.headgate, Proxy: b.proxy, Hosts: hosts, VIPs: viplab.Web("preemptDelay: 300ms"),
		Router: viplab.Software(b.opts.router), PeerSettings: "bfd: true", Advertisements: "[{from: " + announcedBy + "}]",
	}
}

func (b *bench) bgpFailovers(announcedBy string) func(testing.TB) {
	results := &contenderResults{name: "bgp_" + announcedBy, bgp: true}
	b.results.withBGP = append(b.results.withBGP, results)
	return func(t testing.TB) {
		t.Helper()
		lab := b.newBGPLab(t, announcedBy, "a", "b")
		lab.Hosts[0].Settings = []string{"priority: 150"}
		lab.Router.Start(t)
		b.measureEvents(t, lab, newHeadgateWithBGP(lab, announcedBy), results, b.opts.repeats)
	}
}

// hostGroupResult shows how headgate scales with the number of hosts, when all of them announce one VIP (ECMP).
type hostGroupResult struct {
	Hosts int `json:"hosts"`
	// LowestShare and HighestShare are the lowest and highest number of connections on any host, divided by the average. 1 means an even
	// spread.
	LowestShare  float64 `json:"least_share"`
	HighestShare float64 `json:"most_share"`
	// The CPU usage is that of one host's VIP process, which announces the VIP, in percent of one core. The idle traffic is what one host
	// sends to the other hosts and the router while there are no clients.
	IdleCPU     float64 `json:"idle_cpu_percent"`
	LoadedCPU   float64 `json:"loaded_cpu_percent"`
	IdlePackets float64 `json:"idle_packets_per_second"`
	IdleKbit    float64 `json:"idle_kbit_per_second"`
	// PacketsPerConnection is the number of packets that all hosts together send per client connection.
	// It would grow with the group if the hosts forwarded packets to each other.
	PacketsPerConnection float64 `json:"packets_per_connection"`
	Connections          int     `json:"connections"`
	Failed               int     `json:"failed"` // includes failures while one host restarts
}

// resourceUsage holds cumulative counters, summed over all hosts.
type resourceUsage struct {
	at                           time.Time
	cpuSeconds, packets, kilobit float64
	accepted                     []int // connections, for each host
}

func usageOf(t testing.TB, lab *viplab.Lab) resourceUsage {
	t.Helper()
	u := resourceUsage{at: time.Now()}
	for _, h := range lab.Hosts {
		cpu, err := stage.ProcessCPU(h.PID())
		if err != nil {
			t.Fatal(err)
		}
		sent := h.Namespace.Link(t, viplab.Interface).Attrs().Statistics
		u.cpuSeconds += cpu.Seconds()
		u.packets += float64(sent.TxPackets)
		u.kilobit += float64(sent.TxBytes) * 8 / 1000
		u.accepted = append(u.accepted, h.Accepted(t))
	}
	return u
}

func (b *bench) measureGroupSizes(t testing.TB) {
	t.Helper()
	for _, size := range b.opts.sizes {
		b.runAndCleanUp(t, func(t testing.TB) {
			g := b.measureGroup(t, size)
			b.results.groups = append(b.results.groups, g)
			t.Logf("bgp_groups: %+v", g)
		})
	}
}

func (b *bench) measureGroup(t testing.TB, size int) hostGroupResult {
	t.Helper()
	var names []string
	for n := range size {
		names = append(names, fmt.Sprintf("edge%02d", n+1))
	}
	lab := b.newBGPLab(t, "all", names...)
	group := newHeadgateWithBGP(lab, "all")
	lab.Start(t)
	group.AwaitSettled(t)
	pause(t, 2*time.Second) // Let the gossip about the new members die down.

	atStart := usageOf(t, lab)
	pause(t, b.opts.groupTime)
	afterIdle := usageOf(t, lab)
	const connectInterval = time.Millisecond
	client := viplab.NewClientWithTimeout(t, lab.Client, viplab.Web4(), connectInterval, hungRequestTimeout)
	pause(t, 2*b.opts.groupTime)
	afterLoad := usageOf(t, lab)
	// Restart one host's VIP process under load. This affects only the counts of connections and failures.
	lab.Hosts[0].StopVIP(t)
	lab.Hosts[0].StartVIP(t)
	group.AwaitSettled(t)
	pause(t, time.Second)
	clientStats := viplab.Assess(client.Finish(t))

	var connectionsPerHost []float64
	totalConnections := 0.0
	for i := range size {
		connectionsPerHost = append(connectionsPerHost, float64(afterLoad.accepted[i]-afterIdle.accepted[i]))
		totalConnections += connectionsPerHost[i]
	}
	// The counters are sums over all hosts. Dividing them by the duration times the number of hosts gives the rate of one host.
	idleHostSeconds := afterIdle.at.Sub(atStart.at).Seconds() * float64(size)
	loadedHostSeconds := afterLoad.at.Sub(afterIdle.at).Seconds() * float64(size)
	idlePacketRate := (afterIdle.packets - atStart.packets) / idleHostSeconds
	// Leave out the packets that the hosts would also have sent without any client.
	packetsForClients := afterLoad.packets - afterIdle.packets - idlePacketRate*loadedHostSeconds
	return hostGroupResult{
		Hosts: size, Connections: clientStats.Attempts, Failed: clientStats.Failed,
		LowestShare:          figure.Round(slices.Min(connectionsPerHost)*float64(size)/totalConnections, 2),
		HighestShare:         figure.Round(slices.Max(connectionsPerHost)*float64(size)/totalConnections, 2),
		IdleCPU:              figure.Round(100*(afterIdle.cpuSeconds-atStart.cpuSeconds)/idleHostSeconds, 2),
		LoadedCPU:            figure.Round(100*(afterLoad.cpuSeconds-afterIdle.cpuSeconds)/loadedHostSeconds, 2),
		IdlePackets:          figure.Round(idlePacketRate, 0),
		IdleKbit:             figure.Round((afterIdle.kilobit-atStart.kilobit)/idleHostSeconds, 0),
		PacketsPerConnection: figure.Round(packetsForClients/totalConnections, 1),
	}
}

func reportBGP(out io.Writer, measured *measurements, jsonResult map[string]any) error {
	for _, results := range measured.withBGP {
		_, err := fmt.Fprintf(out, "open connections that survived planned_stop   %s %s\n", results.name, formatSurvivors(results))
		if err != nil {
			return err
		}
		jsonResult[results.name+"_flows_survived"] = survivalRate(results)
	}
	if len(measured.groups) == 0 {
		return nil
	}
	jsonResult["groups"] = measured.groups
	var table figure.Table
	table.Row("hosts", "share", "CPU idle %", "CPU loaded %", "sent idle, packets/s", "kbit/s", "packets/connection", "failed")
	for _, g := range measured.groups {
		table.Row(fmt.Sprint(g.Hosts), fmt.Sprintf("%.2f–%.2f", g.LowestShare, g.HighestShare), fmt.Sprint(g.IdleCPU), fmt.Sprint(g.LoadedCPU),
			fmt.Sprint(g.IdlePackets), fmt.Sprint(g.IdleKbit), fmt.Sprint(g.PacketsPerConnection), fmt.Sprintf("%d of %d", g.Failed, g.Connections))
	}
	return table.Write(out)
}
