package reconcile

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/plan"
	"headgate/gateway/snapshot"
	"headgate/sync/nginx/nginxproc"
)

// Ports knows where the proxy can listen; *nginxproc.Proxy does.
type Ports interface {
	// Unavailable says why it cannot, or "", and whether the port is that of a service which gets restarted.
	Unavailable(netip.AddrPort) (why string, supervised bool)
	// Free is cheaper, and false also where the proxy listens itself.
	Free(netip.AddrPort) bool
	// InUse is like Unavailable for a port that is forwarded, and needs no socket of the proxy.
	InUse(netip.AddrPort) (why string, supervised bool)
	// UDPInUse finds the sockets of other programs on the ports of UDP listeners.
	UDPInUse([]netip.AddrPort) map[netip.AddrPort]nginxproc.UDPSocket
}

// ports keeps out of nginx.conf the ports of Gateways that cannot be opened: one of them would fail the whole reload.
type ports struct {
	refused map[netip.AddrPort]string
	// lastHeld is when a supervised program was last seen on a refused port.
	lastHeld map[netip.AddrPort]time.Time
	// forwarded are the ports of TCP listeners that were found unused.
	forwarded map[netip.AddrPort]bool
	// udp are the ports of UDP listeners in the last build, and takenUDP those that other programs have.
	udp      []netip.AddrPort
	takenUDP map[netip.AddrPort]compose.TakenPort
	// asking are the namespaces for which ports are about to be opened or closed, and paced those for which that has to wait.
	asking, paced []string
}

// restartTime is how long the port of a supervised program must be free: a Gateway must not take that of an API server that restarts.
const restartTime = 10 * time.Minute

func portWaits() string {
	return fmt.Sprintf("a new port needs a reload of nginx, and the namespace has caused many within the last hour; it opens in %v at the latest", plan.Turn)
}

// compose builds until the proxy can open all ports of the result. Each further build has at least one port less, or knows of taken UDP ports.
func (l *Loop) compose(s *snapshot.Snapshot) *compose.Result {
	l.composed = s
	for {
		if r := l.withPorts(l.cfg.Builder.Build(s, time.Now())); r != nil {
			return r
		}
	}
}

// withPorts returns r with the listeners that nginx is to have, or nil if ports were refused and it must be built again.
func (l *Loop) withPorts(r *compose.Result) *compose.Result {
	l.ports.asking = nil
	if l.cfg.Ports != nil && !slices.Equal(l.ports.udp, r.UDPPorts) {
		if l.ports.udp = r.UDPPorts; l.checkUDP() {
			return nil
		}
	}
	if l.cfg.Ports == nil || r.Model.Gateways == nil && len(l.storedConfig.Opened)+len(l.ports.refused)+len(l.ports.forwarded) == 0 {
		return r
	}
	refused := map[netip.AddrPort]string{}
	maps.Copy(refused, r.RefusedPorts)
	before := len(refused)
	l.checkForwarded(r.ForwardedPorts, refused)
	m := *r.Model
	m.Listeners = keepWildcards(m.Listeners, l.storedConfig.Opened)
	running := !l.stale && l.storedConfig.Generation == l.applied.Config.Generation
	added := without(m.Listeners, l.storedConfig.Opened)
	removed := without(l.storedConfig.Opened, m.Listeners)
	if !running {
		added = without(m.Listeners, nil)
	}
	for _, one := range added {
		if why := l.unavailable(one, m.Listeners); why != "" {
			refused[one.Address] = why
		}
	}
	if running && len(refused) == before && l.pacePorts(slices.Concat(added, removed)) {
		m.Listeners = append(slices.DeleteFunc(m.Listeners, func(one model.Listener) bool { return slices.Contains(added, one) }), removed...)
		for _, one := range added {
			if !slices.ContainsFunc(m.Listeners, func(open model.Listener) bool {
				return open.Covers(one.Address) && open.Scheme == one.Scheme && open.ProxyProtocol == one.ProxyProtocol
			}) {
				refused[one.Address] = portWaits()
			}
		}
	}
	l.ports.refused = refused
	l.cfg.Builder.RefusePorts(refused)
	if len(refused) > before {
		return nil
	}
	next := *r
	next.Model = &m
	return &next
}

// unavailable says why one of all listeners cannot be opened.
func (l *Loop) unavailable(one model.Listener, all []model.Listener) string {
	if l.cfg.Ports == nil || l.cfg.Layout.Private ||
		slices.ContainsFunc(all, func(other model.Listener) bool { return other.Address != one.Address && other.Covers(one.Address) }) {
		return ""
	}
	return l.askAbout(one.Address, l.cfg.Ports.Unavailable)
}

// checkForwarded adds the new ports of TCP listeners that a program of this host has to refused. The kernel would leave the
// connections to that program, and nothing would tell.
func (l *Loop) checkForwarded(wanted []netip.AddrPort, refused map[netip.AddrPort]string) {
	unused := make(map[netip.AddrPort]bool, len(wanted))
	for _, a := range wanted {
		if refused[a] == "" && !l.ports.forwarded[a] && !l.cfg.Layout.Private {
			if why := l.askAbout(a, l.cfg.Ports.InUse); why != "" {
				refused[a] = why
			}
		}
		unused[a] = refused[a] == ""
	}
	l.ports.forwarded = unused
}

func (l *Loop) askAbout(a netip.AddrPort, ask func(netip.AddrPort) (string, bool)) string {
	why, supervised := ask(a)
	if !supervised {
		return why
	}
	if l.ports.lastHeld == nil {
		l.ports.lastHeld = map[netip.AddrPort]time.Time{}
	}
	l.ports.lastHeld[a] = time.Now()
	return fmt.Sprintf("%s, or free it: it is used after %v, or when headgate restarts", why, restartTime)
}

// freed reports whether a refused port is worth another try.
func (l *Loop) freed(a netip.AddrPort) bool {
	held, supervised := l.ports.lastHeld[a]
	if l.cfg.Ports.Free(a) {
		return !supervised || time.Since(held) >= restartTime
	}
	if supervised {
		l.ports.lastHeld[a] = time.Now()
	}
	return !l.stale && slices.ContainsFunc(l.cfg.Listeners, func(configured model.Listener) bool { return configured.Covers(a) })
}

// without returns the Gateway listeners in some that are not in others. It ignores which namespace opened them.
func without(some, others []model.Listener) []model.Listener {
	known := make(map[model.Listener]bool, len(others))
	for _, one := range others {
		if one.OpenedBy != "" {
			one.OpenedBy = ""
			known[one] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(some), func(one model.Listener) bool {
		configured := one.OpenedBy == ""
		one.OpenedBy = ""
		return configured || known[one]
	})
}

// keepWildcards adds the open sockets for all addresses through which wanted listeners get their connections. nginx opens new
// sockets before it closes old ones, so it could not replace them without a gap.
func keepWildcards(wanted, open []model.Listener) []model.Listener {
	all := slices.Clone(wanted)
	for _, one := range open {
		if one.OpenedBy != "" && one.Address.Addr().IsUnspecified() &&
			slices.ContainsFunc(wanted, func(w model.Listener) bool { return w.OpenedBy != "" && one.Covers(w.Address) }) &&
			!slices.ContainsFunc(wanted, func(w model.Listener) bool { return w.Address == one.Address }) {
			all = append(all, one)
		}
	}
	return all
}

// pacePorts reports whether the reload for these listeners has to wait.
func (l *Loop) pacePorts(changed []model.Listener) bool {
	var asking []string
	for _, one := range changed {
		asking = append(asking, one.OpenedBy)
	}
	if !l.mustWait(asking) {
		l.ports.asking = asking
		return false
	}
	l.ports.paced = slices.Compact(slices.Sorted(slices.Values(append(asking, l.ports.paced...))))
	return true
}

func (l *Loop) mustWait(asking []string) bool {
	if len(asking) == 0 {
		return false
	}
	draining, most := l.cfg.Proxy.DrainingLoads()
	return l.pace.Wait(asking, draining, most, time.Now()) > 0
}

// retryWaiting asks for a pass when a port has become free or a UDP port taken, or a reload need not wait any more because connections have ended.
func (l *Loop) retryWaiting() {
	if l.checkUDP() {
		l.debounce.change(time.Now())
	}
	turn := len(l.ports.paced) > 0 && !l.mustWait(l.ports.paced)
	before := len(l.ports.refused)
	maps.DeleteFunc(l.ports.refused, func(a netip.AddrPort, why string) bool {
		if why == portWaits() {
			return turn
		}
		return l.freed(a)
	})
	maps.DeleteFunc(l.ports.lastHeld, func(a netip.AddrPort, _ time.Time) bool { return l.ports.refused[a] == "" })
	if turn {
		l.ports.paced = nil
	}
	if turn || len(l.ports.refused) < before || len(l.pace.paced) > 0 && !l.mustWait(l.pace.paced) {
		l.cfg.Builder.RefusePorts(l.ports.refused)
		l.debounce.change(time.Now())
	}
}

// beyondConfigured lists what Gateways have added to the configured listeners, or changed in them.
func beyondConfigured(all, configured []model.Listener) []model.Listener {
	var beyond []model.Listener
	for _, one := range all {
		plain := one
		plain.HTTP2 = false
		if one.OpenedBy != "" || one.HTTP2 && slices.Contains(configured, plain) {
			beyond = append(beyond, one)
		}
	}
	return beyond
}

// rememberedListeners are those for a start without a source. lost reports that a port of a Gateway was taken meanwhile.
func (l *Loop) rememberedListeners() (all []model.Listener, lost bool) {
	all = slices.Clone(l.cfg.Listeners)
	opened := slices.SortedFunc(slices.Values(l.storedConfig.Opened), func(a, b model.Listener) int { return a.Address.Compare(b.Address) })
	for _, one := range opened {
		at := slices.IndexFunc(l.cfg.Listeners, func(c model.Listener) bool { return one.Covers(c.Address) })
		switch {
		case at >= 0:
			all[at].HTTP2 = all[at].HTTP2 || all[at].Scheme == model.HTTP
		case one.OpenedBy == "":
		case l.unavailable(one, all) != "":
			lost = true
		default:
			all = append(all, one)
		}
	}
	return all, lost
}

// LostPorts reports whether LastApplied leaves out ports of Gateways that the applied configuration has.
func LostPorts(cfg Config) bool {
	l := &Loop{cfg: cfg}
	l.storedConfig, _ = readStoredConfig(cfg.AppliedFile) // after an error none are known
	_, lost := l.rememberedListeners()
	return lost
}
