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
	unixsocket "headgate/internal/socket"
	"headgate/vip/firewall"
)

// This file evaluates the port test, in which the edge hosts connect to each other's ports to find firewall problems. An attempt's Use says
// what the port is for:
//   - BetweenHosts: traffic between the edge hosts, such as gossip.
//   - InProcess: a port on a virtual IP (VIP) that a local process serves, namely nginx or headgate's TCP and UDP proxy.
//   - InKernel: a port that the kernel forwards to pods.
//   - OwnListener: a port of nginx on the host's own address. It is tested as a substitute if no VIP can be tested.
//   - Webhook and RemoteMetrics: the daemon's ports for the admission webhook and for Prometheus.

type attempts []vipclient.Attempt

func (all attempts) filter(keep func(vipclient.Attempt) bool) attempts {
	return slices.DeleteFunc(slices.Clone(all), func(a vipclient.Attempt) bool { return !keep(a) })
}

func (all attempts) failedFor(uses ...vipclient.Use) attempts {
	return all.filter(func(a vipclient.Attempt) bool { return a.Outcome.Failed() && slices.Contains(uses, a.Use) })
}

func (all attempts) groupBy(key func(vipclient.Attempt) string) (list []attempts) {
	attemptsByKey := map[string]attempts{}
	for _, a := range all {
		attemptsByKey[key(a)] = append(attemptsByKey[key(a)], a)
	}
	for _, k := range slices.Sorted(maps.Keys(attemptsByKey)) {
		list = append(list, attemptsByKey[k])
	}
	return list
}

func (all attempts) addresses() (list []netip.AddrPort) {
	for _, a := range all {
		list = append(list, a.Address)
	}
	return list
}

// The list must not be empty.
func (all attempts) describeFailure() string {
	var hosts, outcomes []string
	for _, a := range all {
		hosts = append(hosts, a.From)
		outcomes = append(outcomes, string(a.Outcome))
	}
	slices.Sort(hosts)
	slices.Sort(outcomes)
	return fmt.Sprintf("%s cannot connect to %s (%s)",
		shortList(slices.Compact(hosts)), shortList(all.addresses()), strings.Join(slices.Compact(outcomes), ", "))
}

// checkPortsBetweenHosts asks the VIP process (headgate-vip) to run the port test, and reports the results. It also saves them in
// r.portTest, because failures on this host's InKernel ports are reported later, by checkForwarding.
func (r *checker) checkPortsBetweenHosts(ctx context.Context) {
	result, err := vipclient.CheckPorts(ctx, vipclient.PathsOf(r.Config))
	r.portTest = result
	vipProcessHasFailed := err != nil && !errors.Is(err, unixsocket.ErrUnreachable)
	if vipProcessHasFailed && len(r.Config.Gossip.Peers) > 0 {
		r.warn("not tried: %v", err).fix("systemctl restart headgate-vip")
		return
	}
	if len(result.Outbound) == 0 { // No other host could be tested.
		r.reportNoPortTest(ctx)
		return
	}
	for _, host := range slices.Sorted(maps.Keys(result.QueryErrorsByHost)) {
		r.warn("not tried: asking %s to connect to this host has failed: %s", host, result.QueryErrorsByHost[host]).
			fix("headgate doctor on " + host + " tests the connection to this host")
	}
	r.reportInbound(ctx, result.Inbound)
	r.reportDaemonPorts(ctx, result.Inbound)
	r.reportOutbound(ctx, result.Outbound)
	all := attempts(slices.Concat(result.Inbound, result.Outbound))
	succeeded := all.filter(func(a vipclient.Attempt) bool { return a.Outcome == vipclient.Open })
	for _, group := range succeeded.groupBy(func(a vipclient.Attempt) string { return a.From + " " + a.Host }) {
		r.ok("%s has connected to %s at %s", group[0].From, group[0].Host, shortList(group.addresses()))
	}
	// Leave out the attempts with an empty From, which no host was going to make.
	skipped := all.filter(func(a vipclient.Attempt) bool { return !a.Tried() && a.From != "" })
	for _, group := range skipped.groupBy(func(a vipclient.Attempt) string { return a.From + " " + string(a.Outcome) }) {
		r.ok("not tried from %s: %s: %s", group[0].From, shortList(group.addresses()), group[0].Outcome)
	}
}

// A connection from this host to itself would not test the firewall.
func (r *checker) reportNoPortTest(ctx context.Context) {
	const text = "not tried: headgate-vip must be running on this host and on another one"
	chains, _ := r.firewallChains(ctx) // checkForwarding reports this error
	if droppingChains := chains.DroppingByDefault(firewall.Input); len(droppingChains) > 0 {
		listeners := slices.Concat(r.Config.Listeners.HTTP, r.Config.Listeners.HTTPS)
		for _, l := range vipclient.DaemonListeners(r.Config) {
			listeners = append(listeners, l.Address)
		}
		r.ok("%s. Make sure that TCP %s can pass %s", text, portList(listeners), shortList(droppingChains))
		return
	}
	r.ok(text)
}

// nothingListens reports whether another host's attempt to connect to this host failed because the port has no listener. To the other host,
// that looks the same as a firewall that rejects it. So this host connects to the port itself: if that is refused too, nothing listens.
func nothingListens(ctx context.Context, a vipclient.Attempt) bool {
	return a.Outcome == vipclient.Refused && errors.Is(connectTo(ctx, a.Address), unix.ECONNREFUSED)
}

func (r *checker) reportInbound(ctx context.Context, inbound attempts) {
	failed := inbound.failedFor(vipclient.BetweenHosts, vipclient.InProcess, vipclient.OwnListener)
	toPortsWithoutListener := failed.filter(func(a vipclient.Attempt) bool { return nothingListens(ctx, a) })
	// A missing listener is an error, except on the host's own address (OwnListener), because nginx may be meant to listen only on the VIPs.
	if missing := toPortsWithoutListener.failedFor(vipclient.BetweenHosts, vipclient.InProcess); len(missing) > 0 {
		r.fail("%s: nothing listens there on this host", missing.describeFailure()).fix("headgate status says which process is missing")
	}
	// Any other failure points to the firewall.
	toListeningPorts := inbound.filter(func(a vipclient.Attempt) bool { return !slices.Contains(toPortsWithoutListener, a) })
	if blocked := toListeningPorts.failedFor(vipclient.BetweenHosts); len(blocked) > 0 {
		fix := r.firewallFix(ctx, r.openingsBetweenHosts(ctx), r.describePortsBetweenHosts())
		r.fail("%s on this host: open sessions go on, but the hosts may not find each other after a restart", blocked.describeFailure()).
			fix(fix)
	}
	if blocked := toListeningPorts.failedFor(vipclient.InProcess); len(blocked) > 0 {
		r.fail("%s, although this host listens there", blocked.describeFailure()).fix(r.fixForClientPorts(ctx, blocked.addresses()))
	}
	r.reportHostIPFailures(ctx, toListeningPorts)
}

// reportHostIPFailures reports the ports of nginx that are blocked on the host's own address, and that could not be tested on a VIP. For
// example, a standby host has no VIP. If port 443 is blocked on its own address, it will probably be blocked on a VIP after a failover too.
// That is only a warning, because the firewall may open the port just for the VIPs.
//
// inbound must include the successful attempts, which show the ports that were tested on a VIP.
func (r *checker) reportHostIPFailures(ctx context.Context, inbound attempts) {
	failedOnHostIP := inbound.failedFor(vipclient.OwnListener).filter(func(hostIPAttempt vipclient.Attempt) bool {
		testedOnVIP := slices.ContainsFunc(inbound, func(a vipclient.Attempt) bool {
			return a.Use == vipclient.InProcess && a.Tried() && a.Address.Port() == hostIPAttempt.Address.Port()
		})
		return !testedOnVIP
	})
	if len(failedOnHostIP) > 0 && len(r.Config.VIP.All()) > 0 {
		listeners := slices.DeleteFunc(slices.Concat(r.Config.Listeners.HTTP, r.Config.Listeners.HTTPS), func(l netip.AddrPort) bool {
			return !slices.ContainsFunc(failedOnHostIP, func(a vipclient.Attempt) bool { return a.Address.Port() == l.Port() })
		})
		r.warn("%s on this host: unless the firewall treats the VIPs differently, clients cannot connect either while this host owns the VIPs",
			failedOnHostIP.describeFailure()).
			fix(r.fixForClientPorts(ctx, listeners))
	}
}

// reportDaemonPorts reports blocked ports of the admission webhook and of metrics.remote. They are only warnings, because a firewall
// may deliberately allow the API servers or Prometheus, but not the other edge hosts.
func (r *checker) reportDaemonPorts(ctx context.Context, inbound attempts) {
	consequences := map[vipclient.Use]string{
		vipclient.Webhook:       "webhook.listen: unless the firewall admits the API servers, the admission webhook checks nothing",
		vipclient.RemoteMetrics: "metrics.remote.listen: unless the firewall admits Prometheus, it cannot scrape this host",
	}
	for _, listener := range vipclient.DaemonListeners(r.Config) {
		tried := inbound.filter(func(a vipclient.Attempt) bool { return a.Use == listener.Use && a.Tried() })
		// A listener on a VIP is tested both there and on the host's own address. If it was tested on its exact address, only that result counts.
		if exact := tried.filter(func(a vipclient.Attempt) bool { return a.Address == listener.Address }); len(exact) > 0 {
			tried = exact
		}
		blocked := tried.failedFor(listener.Use).filter(func(a vipclient.Attempt) bool { return !nothingListens(ctx, a) })
		if len(blocked) > 0 {
			r.warn("%s, the port of %s", blocked.describeFailure(), consequences[listener.Use]).
				fix(r.fixForClientPorts(ctx, blocked.addresses()))
		}
	}
}

func (r *checker) reportOutbound(ctx context.Context, outbound attempts) {
	status, _ := vipclient.FetchStatus(ctx, vipclient.PathsOf(r.Config)) // a missing process is reported elsewhere
	for _, attemptsOnHost := range outbound.groupBy(func(a vipclient.Attempt) string { return a.Host }) {
		host := attemptsOnHost[0].Host
		// A refusal on FlowPort, over which the hosts sync the state of connections, is normal. A host listens on that port only once it has a
		// TCP or UDP service.
		failedBetweenHosts := attemptsOnHost.failedFor(vipclient.BetweenHosts).filter(func(a vipclient.Attempt) bool {
			refusedOnFlowPort := a.Outcome == vipclient.Refused && int(a.Address.Port()) == r.Config.VIP.FlowPort
			return !refusedOnFlowPort
		})
		if len(failedBetweenHosts) > 0 {
			r.fail("%s on %s: open sessions go on, but the hosts may not find each other after a restart",
				failedBetweenHosts.describeFailure(), host).
				fix(r.firewallFixForOtherHosts(ctx))
		}
		failed := r.reportMissingAPIServer(attemptsOnHost.failedFor(vipclient.InProcess, vipclient.InKernel), status.ControlPlane)
		if len(failed) > 0 {
			r.fail("%s, which %s serves", failed.describeFailure(), host).
				fix("headgate doctor on " + host + " finds the reason, and prints the command")
		}
	}
}
