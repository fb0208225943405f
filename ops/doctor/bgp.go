package doctor

import (
	"context"
	"errors"
	"io/fs"
	"net/netip"
	"strings"
	"syscall"

	"headgate/api/vipclient"
	"headgate/gateway/bgpconfig"
	"headgate/vip/bfd"
	"headgate/vip/bgp"
	"headgate/vip/firewall"
)

// checkBGP reports the BGP sessions of the VIP process (headgate-vip), which announces this host's virtual IPs. The check connects to the
// routers itself only if that process is not running, because a router accepts only one session per address.
func (r *checker) checkBGP(ctx context.Context) {
	// MetalLB's objects in the cluster can add BGP peers to the configured ones.
	plan := r.Config.BGPPlan()
	if plan.Empty() && r.Config.LoadBalancer.MetalLBNamespace == "" {
		return
	}
	host, _ := r.Config.Gossip.Name() // checkGossip reports the error.
	bgpStatus, err := vipclient.FetchBGP(ctx, vipclient.PathsOf(r.Config))
	switch {
	case errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED):
		bgpStatus.Sessions = bgp.Try(ctx, host, plan.PeersOf(host)).Sessions
	case err != nil && !plan.Empty(): // With an empty plan, BGP may not be in use at all, so the error is ignored.
		r.warn("the BGP sessions are not known: %v", err).
			fix("run headgate doctor as root; after an upgrade, systemctl restart headgate-vip")
		return
	case err == nil:
		processStatus, statusErr := vipclient.FetchStatus(ctx, vipclient.PathsOf(r.Config))
		if message, fix := processStatus.UnappliedBGP(r.Config); statusErr == nil && message != "" {
			r.fail("%s", message).fix(fix)
		}
	}
	if len(plan.Peers) > 0 && len(plan.PeersOf(host)) == 0 {
		r.warn("no BGP peer is configured for this host").fix("add " + host + " to the hosts of a peer in bgp.peers")
	}
	for _, session := range bgpStatus.Sessions {
		r.checkBGPSession(ctx, session)
	}
}

// A session's problem usually has the form "<message>: <fix>". For the faults Lost, ProtocolError and LocalError, the text after the colon
// is a detail of the message instead of a fix.
func (r *checker) checkBGPSession(ctx context.Context, session bgpconfig.Session) {
	message, fix, hasFix := strings.Cut(session.Problem(), ": ")
	endsWithDetail := session.Fault == bgpconfig.Lost || session.Fault == bgpconfig.ProtocolError || session.Fault == bgpconfig.LocalError
	if !hasFix || endsWithDetail {
		message = session.Problem()
		fix = "headgate bgp status, and the log of the router"
	}
	hasFailed := !session.Established && session.Fault != ""
	hasUnsentPrefixes := session.UnsentReason != ""
	switch {
	case message == "":
		r.ok("BGP peer %s (AS %d) accepts this host as %s (AS %d)", session.Peer, session.ASN, session.Source, session.LocalASN)
	case hasFailed || hasUnsentPrefixes:
		r.fail("BGP peer %s: %s", session.Peer, message).fix(fix)
	case session.Established: // The session works but has a problem, such as BFD being down.
		r.warn("BGP peer %s: %s", session.Peer, message).fix(fix + r.bfdFirewallHint(ctx, session.Address, session.Source))
	default:
		r.warn("BGP peer %s has not answered yet", session.Peer).fix("headgate bgp status")
	}
}

func (r *checker) bfdFirewallHint(ctx context.Context, router, source netip.Addr) string {
	chains, _ := r.firewallChains(ctx)        // after an error, the fix just has no command
	interfaceByAddress, _ := localAddresses() // without an interface, the command uses firewalld's default zone
	var openings []firewall.Opening
	for _, port := range []uint16{bfd.SingleHopPort, bfd.MultihopPort} {
		openings = append(openings, firewall.Opening{
			From: router.WithZone(""), Protocol: "udp", Port: port, Interface: interfaceByAddress[source.WithZone("")],
		})
	}
	if command := chains.OpenCommand(openings); command != "" {
		return "; on this host: " + command
	}
	return ""
}
