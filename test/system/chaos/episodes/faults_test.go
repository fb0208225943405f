package episodes

import (
	"slices"
	"syscall"
	"testing"
	"time"

	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/seed"
	"headgate/test/kit/viplab"
)

// fault disturbs some parts of the lab. It is skipped if one of them already has a fault.
type fault struct {
	name       string
	weight     int
	parts      []string
	begin, end func()
	length     time.Duration
}

// These are the parts that belong to no host.
const (
	front = "the front of the API server"
	etcd  = "the API server itself"
)

func (l *lab) drawFault() []step {
	h, length := pick(l.random, l.hosts...), time.Second+seed.Duration(l.random, 11*time.Second)
	var weighted []fault
	for _, f := range slices.Concat(h.processFaults(length), h.networkFaults(length), l.apiFaults(h, length)) {
		weighted = append(weighted, slices.Repeat([]fault{f}, f.weight)...)
	}
	f, at := pick(l.random, weighted...), seed.Duration(l.random, episodeLength-5*time.Second)
	hasBegun := false
	begin := func() {
		if slices.ContainsFunc(f.parts, func(part string) bool { return l.faulty[part] }) {
			return
		}
		hasBegun = true
		for _, part := range f.parts {
			l.faulty[part] = true
		}
		l.note("begin: %s %q", f.name, f.parts)
		f.begin()
	}
	end := func() {
		if !hasBegun {
			return
		}
		f.end()
		l.note("end: %s %q", f.name, f.parts)
		for _, part := range f.parts {
			delete(l.faulty, part)
		}
	}
	return []step{{at, begin}, {at + f.length, end}}
}

func (h *host) processFaults(length time.Duration) []fault {
	daemon, vip, nginx := []string{h.Name + " daemon"}, []string{h.Name + " vip"}, []string{h.Name + " nginx"}
	whole := slices.Concat(daemon, vip, nginx, []string{h.Name + " network"})
	stopDaemon := func(s syscall.Signal) func() { return func() { h.stop("the daemon", h.daemon, s) } }
	stopVIP := func(s syscall.Signal) func() { return func() { h.stop("the VIP process", h.vip, s); h.cleanUpVIP() } }
	send := func(command string, s syscall.Signal) func() { return func() { h.signal(command, s) } }
	cut, heal := h.onLink(h.lab.network.LAN.Cut), h.onLink(h.lab.network.LAN.Heal)
	reconfigure := func() {
		h.connections++
		h.configure()
		if err := h.headgate("reload"); err != nil { // The daemon may not listen yet.
			h.lab.note("%v", err)
			stopDaemon(syscall.SIGTERM)()
			h.startDaemon()
		}
	}
	daemonCommand := product.Binary() + "\x00run\x00"
	nothing := func() {}
	return []fault{
		{"restart", 6, daemon, stopDaemon(syscall.SIGTERM), h.startDaemon, 0},
		{"kill", 4, daemon, stopDaemon(syscall.SIGKILL), h.startDaemon, length / 2},
		{"pause", 2, daemon, send(daemonCommand, syscall.SIGSTOP), send(daemonCommand, syscall.SIGCONT), length},
		{"restart", 3, vip, stopVIP(syscall.SIGTERM), h.startVIP, 0},
		{"kill", 3, vip, stopVIP(syscall.SIGKILL), h.startVIP, length / 4},
		{"kill the master", 2, nginx, send("nginx: master", syscall.SIGKILL), nothing, 0},
		{"kill the workers", 2, nginx, send("nginx: worker", syscall.SIGKILL), nothing, 0},
		{"kill", 2, nginx, send("nginx: ", syscall.SIGKILL), nothing, 0},
		{"pause the workers", 2, nginx, send("nginx: worker", syscall.SIGSTOP), send("nginx: worker", syscall.SIGCONT), length / 2},
		{"kill the stream process", 2, nginx, send("\x00stream\x00run", syscall.SIGKILL), nothing, 0},
		{"pause", 3, whole, h.pause, h.resume, length},
		{"power cut", 4, whole, func() { cut(); h.powerOff() }, func() { heal(); h.boot() }, length / 2},
		{"reload", 2, slices.Concat(daemon, nginx), reconfigure, nothing, 0},
	}
}

// The kernel of a paused machine responds to nothing either.
func (h *host) pause() {
	h.onLink(h.lab.network.LAN.Cut)()
	h.signal("", syscall.SIGSTOP)
}

func (h *host) resume() {
	h.signal("", syscall.SIGCONT)
	h.onLink(h.lab.network.LAN.Heal)()
}

func (h *host) onLink(act func(testing.TB, *netns.Namespace, string)) func() {
	return func() { act(h.lab.t, h.Namespace, viplab.Interface) }
}

func (h *host) networkFaults(length time.Duration) []fault {
	t, lan, network := h.lab.t, h.lab.network.LAN, []string{h.Name + " network"}
	drop := func(match string) func() {
		return func() {
			shell(t, h.Namespace, "nft 'add table inet fault; add chain inet fault in { type filter hook prerouting priority -500; }; "+
				"add rule inet fault in iifname eth0 %s drop'", match)
		}
	}
	stopDropping := func() { shell(t, h.Namespace, "nft delete table inet fault") }
	partner := h.lab.hosts[h.Number%len(h.lab.hosts)]
	return []fault{
		{"isolate", 3, network, h.onLink(lan.Cut), h.onLink(lan.Heal), length},
		{"unplug", 3, network, h.onLink(lan.Unplug), h.onLink(lan.Plug), length},
		{"lose 30 % of the packets", 2, network, drop("numgen random mod 10 < 3"), stopDropping, length},
		{"hear nothing from " + partner.Name, 2, network, drop("ip saddr " + partner.Address().String()), stopDropping, length},
		{"hear nothing from the API server", 3, network, drop("tcp sport 6443"), stopDropping, length},
	}
}

func (l *lab) apiFaults(h *host, length time.Duration) []fault {
	api, reopen := l.api, func() { l.api.open(l.t) }
	delay := func(d time.Duration) func() { return func() { api.delay.Store(int64(d)) } }
	kill, resume := func() { api.close(); l.cluster.Kill(l.t) }, func() { reopen(); l.cluster.Resume(l.t) }
	answerAtOnce := func() { api.delayByName.Store(0) }
	slowRestart := func() {
		api.delayByName.Store(int64(3*time.Second + length/2))
		h.stop("the daemon", h.daemon, syscall.SIGTERM)
		h.startDaemon()
	}
	return []fault{
		{"slow", 5, []string{front}, delay(length / 2), delay(0), 2 * length},
		{"restart beside slow reads by name", 8, []string{front, h.Name + " daemon"}, slowRestart, answerAtOnce, 15 * time.Second},
		{"refuse", 4, []string{front}, api.close, reopen, length},
		{"stay away", 1, []string{front}, api.close, reopen, time.Minute + 6*length},
		{"restart", 1, []string{front, etcd}, kill, resume, length / 4},
	}
}
