package doctor

import (
	"context"
	"net/netip"
	"slices"

	"headgate/api/vipclient"
	"headgate/vip/firewall"
	"headgate/vip/nat"
)

// checkForwarding looks for kernel settings and firewall rules that block TCP and UDP services. The kernel forwards the packets of these
// services to the pods, so they pass the firewall's forward chains. The forwarding rules come from headgate's VIP process, which also
// manages the host's virtual IPs (VIPs).
func (r *checker) checkForwarding(ctx context.Context) {
	status, _ := vipclient.FetchStatus(ctx, vipclient.PathsOf(r.Config)) // a missing process is reported elsewhere
	serviceStatus := status.Services
	if serviceStatus == nil && !r.Config.LoadBalancer.Enabled() {
		return
	}
	linesBefore := len(r.lines)
	for _, o := range nat.SettingObstacles() {
		r.warn("%s", o.Message).fix(o.Fix)
	}
	if serviceStatus == nil {
		serviceStatus = new(vipclient.Services)
	}
	for _, o := range serviceStatus.Obstacles {
		r.fail("%s", o.Message).fix(o.Fix)
	}
	r.checkForwardChains(ctx, status.ControlPlane)
	r.checkBlockedPorts(ctx)
	// The router usually reaches a service address outside this host's subnets through a VIP as the next hop. If host A owns that VIP and
	// host B owns the service address, the packets reach the wrong host.
	hasOtherHosts := len(r.Config.Gossip.Peers) > 0
	if serviceStatus.OffLink != "" && hasOtherHosts && len(r.Config.VIP.All()) > 0 {
		r.warn("the service address %s is outside the networks of this host, and its owner may differ from the owner of the VIP",
			serviceStatus.OffLink).
			fix("if the router routes this address to a VIP, write vip.routed: [{to: BLOCK, via: VIP}] on all hosts; " +
				"if the address is in a subnet of the router on this link, set an interface for the address's pool")
	}
	if serviceStatus.Flushes > 0 {
		r.warn("another program has removed the rules of the services %d times, which resets their counters and session affinity, "+
			"and lifts their restrictions for a moment", serviceStatus.Flushes).
			fix("replace 'flush ruleset' in /etc/nftables.conf with 'flush table' for each of its own tables")
	}
	// Unprotected counts the forwarded connections whose source address was translated to this host's own address instead of a VIP. The pods
	// reply to this host, so such connections cannot survive a failover.
	if serviceStatus.Unprotected > 0 && hasOtherHosts && r.Config.UsesVIPs() {
		r.warn("%d connections have reached pods from an address of this host, so a failover would have cut them",
			serviceStatus.Unprotected).
			fix("make the nodes route the shared addresses to the edge host that owns them, then write vip.snat: vip")
	}
	// With VIPs or in a group, checkVIPs reports the health conditions of the services. Otherwise report them here.
	if !r.Config.NeedsSpeaker() {
		statusWithoutVIPs := vipclient.Status{RoutesOnly: true, Services: serviceStatus}
		r.reportVIPConditions(statusWithoutVIPs.AllConditions())
	}
	if len(r.lines) == linesBefore {
		r.ok("TCP and UDP services are not blocked by a firewall's forward chain or by a kernel setting")
	}
}

// The policy "drop" alone is only a warning, because a rule in the chain may accept the packets.
func (r *checker) checkForwardChains(ctx context.Context, apiServers []vipclient.ControlPlaneEndpoint) {
	chains, err := r.firewallChains(ctx)
	if err != nil {
		r.warn("the firewall is not checked: %v", err).fix("run headgate doctor as root")
	}
	unexplainedFailures := attempts(r.portTest.Inbound).failedFor(vipclient.InKernel)
	dropPolicyChains := chains.DroppingByDefault(firewall.Forward)
	var reportedChains firewall.Chains
	for _, drops := range r.portTest.Drops {
		suspects := chains.Suspects(firewall.Forward, drops.Family)
		fix := suspects.AllowForwardingCommand()
		if fix == "" {
			fix = "find the rule with 'nft list ruleset' or 'iptables-legacy-save -c', and accept '" + firewall.MarkMatch() + "' before it"
		}
		// A drop during the test explains the failed test connections of its family.
		explainedFailures := unexplainedFailures.filter(func(a vipclient.Attempt) bool {
			sameFamily := anyAddressOf(a.Address.Addr()) == drops.Family
			droppedDuringTest := drops.Last.After(r.portTest.Began)
			return sameFamily && droppedDuringTest
		})
		familyHasDropPolicy := slices.ContainsFunc(dropPolicyChains, func(c firewall.Chain) bool { return c.AppliesTo(drops.Family) })
		switch {
		case len(explainedFailures) > 0:
			r.fail("%s: %s", explainedFailures.describeFailure(), drops).fix(fix)
			unexplainedFailures = unexplainedFailures.filter(func(a vipclient.Attempt) bool { return !slices.Contains(explainedFailures, a) })
		case drops.InARow == 0: // Forwarding works again.
			continue
		case familyHasDropPolicy:
			r.fail("%s: the last %d packets were dropped, and %s drops forwarded packets by default", drops, drops.InARow, shortList(suspects)).
				fix(fix)
		default:
			r.warn("%s: the last %d packets were dropped, and none has passed since", drops, drops.InARow).fix(fix)
		}
		reportedChains = append(reportedChains, suspects...)
	}
	dropPolicyChains = slices.DeleteFunc(dropPolicyChains, func(c firewall.Chain) bool { return slices.Contains(reportedChains, c) })
	if len(dropPolicyChains) > 0 {
		r.warn("forwarded packets are dropped by default, and no rule accepts those of TCP and UDP services: %s",
			shortList(dropPolicyChains)).
			fix(dropPolicyChains.AllowForwardingCommand())
	}
	unexplainedFailures = r.reportControlPlaneFailures(unexplainedFailures, apiServers)
	// No drop explains the remaining failures, so their cause probably lies between this host and the pods.
	if len(unexplainedFailures) > 0 {
		fix := "headgate explain tcp://" + unexplainedFailures[0].Address.String() +
			" names the pods, and headgate reach shows how they are reached"
		// With direct server return, the forwarded packets pass the output chains instead of the forward chains.
		if droppingChains := chains.DroppingByDefault(firewall.Output); len(droppingChains) > 0 {
			fix = "if the port has direct server return, accept untracked packets in " + shortList(droppingChains) +
				", where outgoing packets are dropped by default; otherwise " + fix
		}
		r.fail("%s, and no forward chain of this host has dropped a packet: "+
			"the pods do not accept the connection, or their replies do not come back",
			unexplainedFailures.describeFailure()).
			fix(fix)
	}
}

// checkBlockedPorts covers the service ports that a process on this host serves, instead of the kernel's forwarding. It warns if a firewall
// has blocked real clients on such a port. It skips the ports that the port test has tried, because that result is more reliable.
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
		r.warn("a firewall has blocked connections to %s on the service addresses, although a process on this host listens there",
			portList(ports)).
			fix(r.fixForClientPorts(ctx, ports))
	}
}
