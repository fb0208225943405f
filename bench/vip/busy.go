package main

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/bench/figure"
	"headgate/bench/load"
	"headgate/bench/stage"
	"headgate/config"
	"headgate/gateway/model"
	"headgate/test/kit/labhost"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

// This file measures what a short fault of the owner costs a busy site, at once and after vip.keepFlows.

const (
	servicePort   = 5000
	webSocketPort = 8081
	webSocketHost = "lab.test"
	// busyLeadTime and busyFollowTime are how long connections are opened before the fault, and after the failback is due.
	busyLeadTime   = 3 * time.Second
	busyFollowTime = 3 * time.Second
	// watchMargin lets clients notice a cut that happens at the end of vip.keepFlows.
	watchMargin = 5 * time.Second
	// uncopiedAge is the age up to which a connection may have no copy on the standby. Chance decides whether one of those is lost.
	uncopiedAge = 100 * time.Millisecond
)

func busyPods() []int { return []int{50, 51, 52} }

type busyOptions struct {
	repeats   int
	closed    int // connections that are in TIME_WAIT when the fault begins
	keepFlows time.Duration
	earlier   string // the binary of an earlier release, or ""
}

func busyFaultKinds() []faultKind {
	kinds := []faultKind{
		{key: "owner_paused_2500ms", duration: 2500 * time.Millisecond, begin: pauseHost},
		{key: "owner_paused_300ms", duration: 300 * time.Millisecond, begin: pauseHost},
		{key: "owner_isolated_1000ms", duration: time.Second, begin: isolate},
	}
	if stage.Quick() {
		return kinds[:1]
	}
	return kinds
}

func (b *bench) busyContenders() []faultContender {
	list := []faultContender{{"headgate", b.busyHeadgate(b.opts.headgate)}}
	if b.opts.busy.earlier != "" {
		list = append(list, faultContender{"earlier", b.busyHeadgate(b.opts.busy.earlier)})
	}
	if b.opts.keepalived {
		list = append(list, faultContender{"keepalived", b.startBusyKeepalived})
	}
	return list
}

func webSocketManifests() []string {
	pod := netip.AddrPortFrom(viplab.Address4(busyPods()[0]), webSocketPort)
	return []string{product.Class("edge"), product.Service{Name: "chat"}.At(pod.String()), fmt.Sprintf(`---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: chat}
spec:
  ingressClassName: edge
  rules: [{host: %s, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: chat, port: {number: 80}}}}]}}]
`, webSocketHost)}
}

func newBusyLab(t testing.TB, binary string) *viplab.Lab {
	t.Helper()
	proxy := viplab.GenerateProxy(t, binary, webSocketManifests()...)
	lab := viplab.New(t, viplab.Config{Binary: binary, Proxy: proxy, Hosts: []string{"a", "b"}, VIPs: viplab.Web(""), Pool: true})
	pods := lab.NewPods(t, busyPods()...)
	var listener net.Listener
	must(t, pods.Namespace.Do(func() (err error) {
		listener, err = new(net.ListenConfig).Listen(t.Context(), "tcp", fmt.Sprint(":", webSocketPort))
		return err
	}))
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if conn, err := load.AcceptUpgrade(w); err == nil { // Errors are counted on the client's side.
			_, _ = io.Copy(conn, conn)
			_ = conn.Close()
		}
	})}
	go func() { _ = server.Serve(listener) }() // ends with Close
	t.Cleanup(func() { _ = server.Close() })
	addClientNetwork(t, lab)
	return lab
}

func (b *bench) busyHeadgate(binary string) func(testing.TB) pair {
	return func(t testing.TB) pair {
		lab := newBusyLab(t, binary)
		lab.Hosts[0].Settings = []string{"priority: 150"}
		for _, h := range lab.Hosts {
			h.Settings = append(h.Settings, fmt.Sprint("keepFlows: ", b.opts.busy.keepFlows))
			h.ReportGrade(t)
		}
		p := startPair(t, lab, headgateContender{lab})
		lab.Serve(t, viplab.Service(model.TCP, viplab.Web4(), servicePort, busyPods()...))
		return p
	}
}

// plainNAT is what an administrator would write beside keepalived. The hash lets both hosts choose the same pod.
const plainNAT = `table ip service {
  chain pick {
    type nat hook prerouting priority dstnat
    ip daddr %[1]s tcp dport %[2]d dnat to jhash ip saddr . tcp sport mod 3 seed 1 map { 0: %[3]s, 1: %[4]s, 2: %[5]s } : %[6]d
  }
  chain hide {
    type nat hook postrouting priority srcnat
    ct status dnat masquerade
  }
}`

func (b *bench) startBusyKeepalived(t testing.TB) pair {
	lab := newBusyLab(t, b.opts.headgate)
	pods := busyPods()
	rules := fmt.Sprintf(plainNAT, viplab.Web4(), servicePort,
		viplab.Address4(pods[0]), viplab.Address4(pods[1]), viplab.Address4(pods[2]), viplab.PodPort)
	for _, h := range lab.Hosts {
		h.Namespace.Sysctl(t, "net/ipv4/ip_forward", "1")
		for _, iface := range []string{"all", viplab.Interface} {
			h.Namespace.Sysctl(t, "net/ipv4/conf/"+iface+"/send_redirects", "0")
		}
		_, err := h.Exec("nft", rules)
		must(t, err)
	}
	return startPair(t, lab, &keepalivedContender{
		lab: lab, addressWatcher: lab.Watch(t), advertInterval: time.Second, running: map[*viplab.Host]*labhost.Process{},
	})
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// busyResult sums up the repetitions of one fault with one contender.
type busyResult struct {
	kind      faultKind
	contender string

	Service  tally `json:"service"`
	Uncopied tally `json:"service_at_fault"` // the part of Service that was opened within uncopiedAge of the fault's start
	// The WebSockets are grouped by the time at which they were opened.
	Before tally `json:"websockets_before"`
	During tally `json:"websockets_during"`
	After  tally `json:"websockets_after"`
}

func (r *busyResult) tallies() []*tally { return []*tally{&r.Service, &r.Before, &r.During, &r.After} }

// Only one lab at a time is busy. The others only watch their WebSockets, which takes most of the time and little CPU.
func (b *bench) measureBusySite(t testing.TB) {
	t.Helper()
	var labs errgroup.Group
	for _, kind := range busyFaultKinds() {
		for _, c := range b.busyContenders() {
			if b.opts.busy.repeats == 0 || !b.keyPattern.MatchString("busy/"+c.name+"/"+kind.key) {
				continue
			}
			result := &busyResult{kind: kind, contender: c.name}
			b.results.busy = append(b.results.busy, result)
			for range b.opts.busy.repeats {
				calm := make(chan struct{})
				labs.Go(func() error {
					endLoad := sync.OnceFunc(func() { close(calm) })
					defer endLoad()
					return stage.RunWithTB(t.Context(), func(t testing.TB) { result.measure(t, c.start(t), b.opts.busy, endLoad) })
				})
				<-calm
			}
		}
	}
	must(t, labs.Wait())
}

func (r *busyResult) measure(t testing.TB, p pair, opts busyOptions, endLoad func()) {
	t.Helper()
	clients := &busyClients{namespace: p.Client}
	clients.leaveClosedConnections(t, opts.closed)
	p.software.AwaitSettled(t)

	failbackDelay := time.Duration(config.Default().VIP.PreemptDelay)
	began := time.Now().Add(busyLeadTime)
	repaired := began.Add(r.kind.duration)
	loadEnd := repaired.Add(failbackDelay + busyFollowTime)
	watchEnd := loadEnd.Add(opts.keepFlows + watchMargin)
	clients.openUntil(t.Context(), loadEnd, serviceInterval, func() {
		const maxLogged = 5
		opened := time.Since(began)
		err := clients.useService(t.Context(), serviceLifetime)
		if opened.Abs() < uncopiedAge {
			r.Uncopied.add(err)
		}
		if lost := r.Service.add(err); err != nil && lost <= maxLogged {
			t.Logf("busy/%s/%s: lost a connection that opened %+.3f s from the fault's start: %v", r.contender, r.kind.key, opened.Seconds(), err)
		}
	})
	clients.openUntil(t.Context(), loadEnd, webSocketInterval, func() {
		group := &r.After
		if now := time.Now(); now.Before(began) {
			group = &r.Before
		} else if now.Before(repaired) {
			group = &r.During
		}
		group.add(clients.useWebSocket(t.Context(), watchEnd))
	})

	pause(t, time.Until(began))
	repair := r.kind.begin(t, p, p.Hosts[0])
	pause(t, time.Until(repaired))
	repair()
	pause(t, time.Until(loadEnd.Add(serviceLifetime)))
	endLoad()
	clients.running.Wait()
	t.Logf("busy/%s/%s: lost so far: %v", r.contender, r.kind.key, r.tallies())
}

func reportBusySite(out io.Writer, opts busyOptions, results []*busyResult, jsonResult map[string]any) error {
	if len(results) == 0 {
		return nil
	}
	byFault := map[string]map[string]*busyResult{}
	for _, r := range results {
		if byFault[r.kind.key] == nil {
			byFault[r.kind.key] = map[string]*busyResult{}
		}
		byFault[r.kind.key][r.contender] = r
	}
	jsonResult["busy"] = byFault
	var table figure.Table
	table.Row("fault", "by", "service lost", "of those, at the fault", "WebSockets lost: before", "during", "after", "no worse than earlier")
	for _, r := range results {
		verdict := ""
		if earlier := byFault[r.kind.key]["earlier"]; earlier != nil && r.contender == "headgate" {
			verdict = map[bool]string{false: "yes", true: "MISSED"}[r.isWorseThan(earlier)]
		}
		table.Row(r.kind.key, r.contender, r.Service.String(), fmt.Sprint(r.Uncopied.Lost),
			r.Before.String(), r.During.String(), r.After.String(), verdict)
	}
	const notes = "\na busy site, each fault %d times: a TCP service with %d in TIME_WAIT and a new connection each %s, which lasts %s;\n" +
		"a new WebSocket each %s before, during and after the fault, watched until vip.keepFlows (%s) after the failback is over;\n" +
		"a connection is lost after a reset or %s without a response; keepalived has its defaults and plain NAT;\n" +
		"at the fault: opened within %s of its start, perhaps before a copy was sent; the last column ignores these\n\n"
	_, err := fmt.Fprintf(out, notes,
		opts.repeats, opts.closed, serviceInterval, serviceLifetime, webSocketInterval, opts.keepFlows, patience, uncopiedAge)
	if err != nil {
		return err
	}
	return table.Write(out)
}

func (r *busyResult) isWorseThan(other *busyResult) bool {
	return r.Service.Lost-r.Uncopied.Lost > other.Service.Lost-other.Uncopied.Lost ||
		r.Before.Lost > other.Before.Lost || r.During.Lost > other.During.Lost || r.After.Lost > other.After.Lost
}
