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
// r.warn and r.fail add a line to the report, r.lines. Their first argument is the fix to suggest.
func (r *checker) checkForwarding(ctx context.Context) {
	status, _ := vipclient.FetchStatus(ctx, vipclient.PathsOf(r.Config)) // a missing process is reported elsewhere
	serviceStatus := status.Services                                     // nil if the VIP process reports no TCP or UDP services
	if serviceStatus == nil && !r.Config.LoadBalancer.Enabled() {
		return
	}
	linesBefore := len(r.lines)
	// An obstacle is a setting of this host that disturbs forwarding, together with its fix. First warn about the sysctls of connection
	// tracking, which this process can read itself.
	for _, o := range nat.SettingObstacles() {
		r.warn(o.Fix, "%s", o.Message)
	}
	if serviceStatus == nil {
		serviceStatus = new(vipclient.Services)
	}
	// The obstacles that the VIP process reports are failures.
	for _, o := range serviceStatus.Obstacles {
		r.fail(o.Fix, "%s", o.Message)
	}
	r.checkForwardChains(ctx)
	r.checkBlockedPorts(ctx)
	// OffLink is an address of a Service that lies outside this host's subnets. No setting says how its traffic arrives, so the address may
	// end up on another host than the one to which the router sends it. That needs several hosts and at least one VIP.
	if serviceStatus.OffLink != "" && len(r.Config.Gossip.Peers) > 0 && len(r.Config.VIP.All()) > 0 {
		r.warn("if the router sends it to a VIP, write vip.routed: [{to: BLOCK, via: VIP}] on all hosts; "+
			"if the router has its network on the link, give its pool an interface",
			"the service address %s lies in no network of this host, and may be on another host than the VIP", serviceStatus.OffLink)
	}
	if serviceStatus.Flushes > 0 { // how often another program has deleted headgate's nftables rules
		r.warn("replace 'flush ruleset' in /etc/nftables.conf with 'flush table' for each of its own tables",
			"another program has removed the rules of the services %d times, which resets their counters and session affinity, "+
				"and lifts their restrictions for a moment", serviceStatus.Flushes)
	}
	// Unprotected counts the forwarded connections whose source address was translated to this host's own address instead of a VIP. The pods
	// reply to this host, so such connections cannot survive a failover.
	if serviceStatus.Unprotected > 0 && len(r.Config.Gossip.Peers) > 0 {
		r.warn("let the nodes route the shared addresses to their owner, then write vip.snat: vip",
			"%d connections have reached pods from an address of this host, so a failover would have cut them", serviceStatus.Unprotected)
	}
	// On a host with VIPs, checkVIPs reports the health conditions of the services. Otherwise report them here. To get only those conditions,
	// build a Status with RoutesOnly set, for which AllConditions leaves out the conditions about VIPs.
	if !r.Config.UsesVIPs() {
		r.reportVIPConditions(vipclient.Status{RoutesOnly: true, Services: serviceStatus}.AllConditions())
	}
	if len(r.lines) == linesBefore {
		r.ok("no forward chain of a firewall and no kernel setting stands in the way of TCP and UDP services")
	}
}

// checkForwardChains finds out whether a firewall drops forwarded packets. It combines three sources: the test connections from other
// hosts, the packets dropped in the last minute, and the chains' default policies. A policy of drop alone is only a warning, because
// another rule in the chain may accept the packets.
func (r *checker) checkForwardChains(ctx context.Context) {
	chains, err := r.firewallChains(ctx)
	if err != nil {
		r.warn("run headgate doctor as root", "the firewall is not checked: %v", err)
	}
	// unexplained starts with the failed test connections from other hosts to the ports that the kernel forwards (InKernel). The loop below
	// removes those that a dropped packet explains.
	unexplained := attempts(r.portTest.Inbound).failedFor(vipclient.InKernel)
	dropByDefault := chains.DroppingByDefault(firewall.Forward)
	var reportedChains firewall.Chains
	// Along with the port test, the VIP process returns the drops of forwarded packets that it has noticed. There is one entry for each IP
	// family, which is written as 0.0.0.0 or ::. The process cannot tell which chain has dropped the packets.
	for _, drops := range r.portTest.Drops {
		suspects := chains.Suspects(firewall.Forward, drops.Family) // the chains that may have dropped the packets
		fix := suspects.AllowForwardingCommand()
		if fix == "" {
			fix = "find the rule with 'nft list ruleset' or 'iptables-legacy-save -c', and accept '" + firewall.MarkMatch() + "' before it"
		}
		// A drop during the test explains the failed test connections of its family.
		dropped := unexplained.filter(func(a vipclient.Attempt) bool {
			return anyAddressOf(a.Address.Addr()) == drops.Family && drops.Last.After(r.portTest.Began)
		})
		switch {
		case len(dropped) > 0:
			r.fail(fix, "%s: %s", dropped.describeFailure(), drops)
			unexplained = unexplained.filter(func(a vipclient.Attempt) bool { return !slices.Contains(dropped, a) })
		case drops.InARow == 0: // InARow counts the drops since a connection last got through. 0 means that forwarding works again.
			continue
		case slices.ContainsFunc(dropByDefault, func(c firewall.Chain) bool { return c.AppliesTo(drops.Family) }):
			r.fail(fix, "%s: the last %d packets, and %s drops forwarded packets by default", drops, drops.InARow, shortList(suspects))
		default:
			r.warn(fix, "%s: the last %d packets, and none has passed since", drops, drops.InARow)
		}
		reportedChains = append(reportedChains, suspects...)
	}
	// Warn about the remaining chains with a drop policy, which no finding above has named.
	dropByDefault = slices.DeleteFunc(dropByDefault, func(c firewall.Chain) bool { return slices.Contains(reportedChains, c) })
	if len(dropByDefault) > 0 {
		r.warn(dropByDefault.AllowForwardingCommand(),
			"forwarded packets are dropped by default, and no rule accepts those of TCP and UDP services: %s", shortList(dropByDefault))
	}
	if len(unexplained) > 0 {
		fix := "headgate explain tcp://" + unexplained[0].Address.String() + " names the pods, and headgate reach shows how they are reached"
		// With direct server return, the forwarded packets pass the output chains instead of the forward chains.
		if droppingChains := chains.DroppingByDefault(firewall.Output); len(droppingChains) > 0 {
			fix = "if the port has direct return, accept untracked packets in " + shortList(droppingChains) +
				", where outgoing packets are dropped by default; otherwise " + fix
		}
		r.fail(fix, "%s, and no forward chain of this host has dropped a packet: the pods do not accept it, or their replies do not come back",
			unexplained.describeFailure())
	}
}

// checkBlockedPorts warns about ports of local processes on which a firewall has blocked real clients. It skips the ports that the
// test connections have covered, because their result is more reliable.
func (r *checker) checkBlockedPorts(ctx context.Context) {
	ports, _ := nat.BlockedPorts() // if this fails, checkForwardChains has already warned that the firewall is unreadable
	ports = slices.DeleteFunc(ports, func(blocked netip.AddrPort) bool {
		return slices.ContainsFunc(r.portTest.Inbound, func(a vipclient.Attempt) bool {
			testedLocalProcess := a.Use == vipclient.InProcess && a.Tried()
			// BlockedPorts knows only the port and the IP family, which it writes as the address 0.0.0.0 or ::.
			sameFamily := anyAddressOf(a.Address.Addr()) == blocked.Addr()
			return testedLocalProcess && sameFamily && a.Address.Port() == blocked.Port()
		})
	})
	if len(ports) > 0 {
		r.warn(r.fixForClientPorts(ctx, ports),
			"a firewall has stopped the connections to %s of the service addresses, which a process on this host serves", portList(ports))
	}
}
