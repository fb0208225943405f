package doctor

import (
	"context"
	"net/netip"
	"slices"

	"headgate/api/vipclient"
	"headgate/vip/firewall"
	"headgate/vip/nat"
)

// checkForwarding looks for kernel settings and firewall rules that block TCP and UDP services. The VIP process serves those with
// forwarding rules in the kernel, so their packets pass the firewall's forward chains.
func (r *run) forwarding(ctx context.Context) {
	status, _ := vipclient.Ask(ctx, vipclient.PathsOf(r.Config)) // a missing process is reported elsewhere
	s := status.Services
	if s == nil && !r.Config.LoadBalancer.Enabled() {
		return
	}
	before := len(r.lines)
	for _, o := range nat.SettingObstacles() {
		r.warn(o.Fix, "%s", o.Message)
	}
	if s == nil {
		s = new(vipclient.Services)
	}
	for _, o := range s.Obstacles {
		r.fail(o.Fix, "%s", o.Message)
	}
	r.forwardHook(ctx)
	r.stoppedPorts(ctx)
	if s.OffLink != "" && len(r.Config.Gossip.Peers) > 0 && len(r.Config.VIP.All()) > 0 {
		r.warn("if the router sends it to a VIP, write vip.routed: [{to: BLOCK, via: VIP}] on all hosts; if the router has its network on the link, give its pool an interface",
			"the service address %s lies in no network of this host, and may be on another host than the VIP", s.OffLink)
	}
	if s.Flushes > 0 {
		r.warn("replace 'flush ruleset' in /etc/nftables.conf with 'flush table' for each of its own tables",
			"another program has removed the rules of the services %d times, which resets their counters and session affinity, and lifts their restrictions for a moment", s.Flushes)
	}
	if s.Unprotected > 0 && len(r.Config.Gossip.Peers) > 0 {
		r.warn("let the nodes route the shared addresses to their owner, then write vip.snat: vip",
			"%d connections have reached pods from an address of this host, so a failover would have cut them", s.Unprotected)
	}
	if !r.Config.SharesAddresses() { // otherwise, the check of the virtual IP addresses lists these conditions
		r.reportVIPConditions(vipclient.Status{RoutesOnly: true, Services: s}.AllConditions())
	}
	if len(r.lines) == before {
		r.ok("no forward chain of a firewall and no kernel setting stands in the way of TCP and UDP services")
	}
}

// checkForwardChains finds out whether a firewall drops forwarded packets. It combines three sources: the test connections from other
// hosts, the packets dropped in the last minute, and the chains' default policies. A policy of drop alone is only a warning, because
// another rule in the chain may accept the packets.
func (r *run) forwardHook(ctx context.Context) {
	chains, err := r.firewalls(ctx)
	if err != nil {
		r.warn("run headgate doctor as root", "the firewall is not checked: %v", err)
	}
	dead := attempts(r.tried.Inbound).closed(vipclient.InKernel) // failed test connections that no drop explains yet
	closed := chains.Closed(firewall.Forward)
	var blamed firewall.Chains
	for _, d := range r.tried.Drops {
		suspects := chains.Suspects(firewall.Forward, d.Family)
		fix := suspects.Admit()
		if fix == "" {
			fix = "find the rule with 'nft list ruleset' or 'iptables-legacy-save -c', and accept '" + firewall.MarkMatch() + "' before it"
		}
		dropped := dead.where(func(a vipclient.Attempt) bool {
			return everybody(a.Address.Addr()) == d.Family && d.Last.After(r.tried.Began)
		})
		switch {
		case len(dropped) > 0:
			r.fail(fix, "%s: %s", dropped.failure(), d)
			dead = dead.where(func(a vipclient.Attempt) bool { return !slices.Contains(dropped, a) })
		case d.InARow == 0: // a packet has passed since the last drop
			continue
		case slices.ContainsFunc(closed, func(c firewall.Chain) bool { return c.Sees(d.Family) }):
			r.fail(fix, "%s: the last %d packets, and %s drops forwarded packets by default", d, d.InARow, some(suspects))
		default:
			r.warn(fix, "%s: the last %d packets, and none has passed since", d, d.InARow)
		}
		blamed = append(blamed, suspects...)
	}
	if closed = slices.DeleteFunc(closed, func(c firewall.Chain) bool { return slices.Contains(blamed, c) }); len(closed) > 0 {
		r.warn(closed.Admit(), "forwarded packets are dropped by default, and no rule accepts those of TCP and UDP services: %s", some(closed))
	}
	if len(dead) > 0 {
		fix := "headgate explain tcp://" + dead[0].Address.String() + " names the pods, and headgate reach shows how they are reached"
		if closed := chains.Closed(firewall.Output); len(closed) > 0 {
			fix = "if the port has direct return, accept untracked packets in " + some(closed) + ", where outgoing packets are dropped by default; otherwise " + fix
		}
		r.fail(fix, "%s, and no forward chain of this host has dropped a packet: the pods do not accept it, or their replies do not come back", dead.failure())
	}
}

// checkBlockedPorts warns about ports of local processes on which a firewall has blocked real clients. It skips the ports that the
// test connections have covered, because their result is more reliable.
func (r *run) stoppedPorts(ctx context.Context) {
	ports, _ := nat.StoppedPorts() // if this fails, checkForwardChains has already warned that the firewall is unreadable
	ports = slices.DeleteFunc(ports, func(at netip.AddrPort) bool {
		return slices.ContainsFunc(r.tried.Inbound, func(a vipclient.Attempt) bool {
			return a.Use == vipclient.InProcess && a.Tried() && a.Address.Port() == at.Port() && everybody(a.Address.Addr()) == at.Addr()
		})
	})
	if len(ports) > 0 {
		r.warn(r.openToClients(ctx, ports), "a firewall has stopped the connections to %s of the service addresses, which a process on this host serves", portList(ports))
	}
}
