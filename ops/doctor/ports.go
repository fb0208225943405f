package doctor

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"headgate/api/vipclient"
	"headgate/vip/firewall"
)

// attempts are some of a trial.
type attempts []vipclient.Attempt

func (all attempts) where(is func(vipclient.Attempt) bool) attempts {
	return slices.DeleteFunc(slices.Clone(all), func(a vipclient.Attempt) bool { return !is(a) })
}

func (all attempts) closed(uses ...vipclient.Use) attempts {
	return all.where(func(a vipclient.Attempt) bool { return a.Outcome.Closed() && slices.Contains(uses, a.Use) })
}

// groups splits them by a key, in the order of the keys.
func (all attempts) groups(key func(vipclient.Attempt) string) (list []attempts) {
	by := map[string]attempts{}
	for _, a := range all {
		by[key(a)] = append(by[key(a)], a)
	}
	for _, k := range slices.Sorted(maps.Keys(by)) {
		list = append(list, by[k])
	}
	return list
}

func (all attempts) addresses() (list []netip.AddrPort) {
	for _, a := range all {
		list = append(list, a.Address)
	}
	return list
}

// failure says who could not connect to what. There must be an attempt.
func (all attempts) failure() string {
	var hosts, outcomes []string
	for _, a := range all {
		hosts = append(hosts, a.From)
		outcomes = append(outcomes, string(a.Outcome))
	}
	slices.Sort(hosts)
	slices.Sort(outcomes)
	return fmt.Sprintf("%s cannot connect to %s (%s)", some(slices.Compact(hosts)), some(all.addresses()), strings.Join(slices.Compact(outcomes), ", "))
}

// trial has the hosts connect to each other. forwarding judges the services in the kernel of this host.
func (r *run) trial(ctx context.Context) {
	t, err := vipclient.Try(ctx, vipclient.PathsOf(r.Config))
	r.tried = t
	switch {
	case err != nil && !errors.Is(err, vipclient.ErrUnreachable) && len(r.Config.Gossip.Peers) > 0:
		r.warn("systemctl restart headgate-vip", "not tried: %v", err)
		return
	case len(t.Outbound) == 0:
		r.alone(ctx)
		return
	}
	for _, host := range slices.Sorted(maps.Keys(t.Unasked)) {
		r.warn("headgate doctor on "+host+" connects to this host, unless it is of an older release", "not tried: %s cannot be asked to connect to this host: %s", host, t.Unasked[host])
	}
	r.inbound(ctx, t.Inbound)
	r.daemonPorts(ctx, t.Inbound)
	r.outbound(ctx, t.Outbound)
	all := attempts(slices.Concat(t.Inbound, t.Outbound))
	for _, g := range all.where(func(a vipclient.Attempt) bool { return a.Outcome == vipclient.Open }).groups(func(a vipclient.Attempt) string { return a.From + " " + a.Host }) {
		r.ok("%s has connected to %s at %s", g[0].From, g[0].Host, some(g.addresses()))
	}
	for _, g := range all.where(func(a vipclient.Attempt) bool { return !a.Tried() && a.From != "" }).groups(func(a vipclient.Attempt) string { return a.From + " " + string(a.Outcome) }) {
		r.ok("not tried from %s: %s: %s", g[0].From, some(g.addresses()), g[0].Outcome)
	}
}

// alone cannot try anything: a connection from this host to itself passes no firewall.
func (r *run) alone(ctx context.Context) {
	const text = "not tried: headgate-vip must be running on this host and on another one"
	chains, _ := r.firewalls(ctx) // reported with the forwarding
	if closed := chains.Closed(firewall.Input); len(closed) > 0 {
		listeners := slices.Concat(r.Config.Listeners.HTTP, r.Config.Listeners.HTTPS)
		for _, l := range vipclient.DaemonListeners(r.Config) {
			listeners = append(listeners, l.Address)
		}
		r.ok("%s. Make sure that TCP %s can pass %s", text, portList(listeners), some(closed))
		return
	}
	r.ok(text)
}

// inbound judges the ports of this host's processes.
func (r *run) inbound(ctx context.Context, all attempts) {
	// A firewall that rejects looks like a port that nobody has, except from here.
	deaf := all.closed(vipclient.BetweenHosts, vipclient.InProcess, vipclient.OwnListener).where(func(a vipclient.Attempt) bool {
		return a.Outcome == vipclient.Refused && errors.Is(connectTo(ctx, a.Address), unix.ECONNREFUSED)
	})
	all = all.where(func(a vipclient.Attempt) bool { return !slices.Contains(deaf, a) })
	if deaf = deaf.closed(vipclient.BetweenHosts, vipclient.InProcess); len(deaf) > 0 {
		r.fail("headgate status says which process is missing", "%s: nothing listens there on this host", deaf.failure())
	}
	if closed := all.closed(vipclient.BetweenHosts); len(closed) > 0 {
		r.fail(r.remedy(ctx, r.hostOpenings(ctx), r.hostPorts()), "%s on this host: open sessions go on, but the hosts may not find each other after a restart", closed.failure())
	}
	if closed := all.closed(vipclient.InProcess); len(closed) > 0 {
		r.fail(r.openToClients(ctx, closed.addresses()), "%s, although this host listens there", closed.failure())
	}
	// Only a warning: a firewall may open the port for the VIPs alone.
	standIns := all.closed(vipclient.OwnListener).where(func(own vipclient.Attempt) bool {
		return !slices.ContainsFunc(all, func(a vipclient.Attempt) bool {
			return a.Use == vipclient.InProcess && a.Tried() && a.Address.Port() == own.Address.Port()
		})
	})
	if len(standIns) > 0 && len(r.Config.VIP.All()) > 0 {
		listeners := slices.DeleteFunc(slices.Concat(r.Config.Listeners.HTTP, r.Config.Listeners.HTTPS), func(l netip.AddrPort) bool {
			return !slices.ContainsFunc(standIns, func(a vipclient.Attempt) bool { return a.Address.Port() == l.Port() })
		})
		r.warn(r.openToClients(ctx, listeners), "%s on this host: unless the firewall treats the VIPs differently, no client can while they are here", standIns.failure())
	}
}

// daemonPorts judges the ports of the admission webhook and of metrics.remote. A closed one is only a warning, because a firewall may
// rightly admit the API servers or Prometheus, and not the other edge hosts.
func (r *run) daemonPorts(ctx context.Context, all attempts) {
	consequences := map[vipclient.Use]string{
		vipclient.Webhook:       "webhook.listen: unless the firewall admits the API servers, the admission webhook checks nothing",
		vipclient.RemoteMetrics: "metrics.remote.listen: unless the firewall admits Prometheus, it cannot scrape this host",
	}
	for _, listener := range vipclient.DaemonListeners(r.Config) {
		tried := all.where(func(a vipclient.Attempt) bool { return a.Use == listener.Use && a.Tried() })
		if exact := tried.where(func(a vipclient.Attempt) bool { return a.Address == listener.Address }); len(exact) > 0 {
			tried = exact
		}
		// If this host is refused as well, then nothing listens on that address, and the firewall is not the reason.
		blocked := tried.closed(listener.Use).where(func(a vipclient.Attempt) bool {
			return a.Outcome != vipclient.Refused || !errors.Is(connectTo(ctx, a.Address), unix.ECONNREFUSED)
		})
		if len(blocked) > 0 {
			r.warn(r.openToClients(ctx, blocked.addresses()), "%s, the port of %s", blocked.failure(), consequences[listener.Use])
		}
	}
}

// outbound judges the ports of the other hosts.
func (r *run) outbound(ctx context.Context, all attempts) {
	for _, ofHost := range all.groups(func(a vipclient.Attempt) string { return a.Host }) {
		host := ofHost[0].Host
		// A host listens for copies only once it has a service, and release 0.1 never does.
		between := ofHost.closed(vipclient.BetweenHosts).where(func(a vipclient.Attempt) bool {
			return a.Outcome != vipclient.Refused || int(a.Address.Port()) != r.Config.VIP.FlowPort
		})
		if len(between) > 0 {
			r.fail(r.openElsewhere(ctx), "%s on %s: open sessions go on, but the hosts may not find each other after a restart", between.failure(), host)
		}
		if served := ofHost.closed(vipclient.InProcess, vipclient.InKernel); len(served) > 0 {
			r.fail("headgate doctor on "+host+" finds the reason, and prints the command", "%s, which %s serves", served.failure(), host)
		}
	}
}
