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
//
// r.ok, r.warn and r.fail each add one line to the report. The first argument of warn and fail is the suggested fix, and the message
// follows it.
func (r *checker) checkBGP(ctx context.Context) {
	// The plan has the configured BGP peers. MetalLB's objects in the cluster can add more.
	plan := r.Config.BGPPlan()
	if plan.Empty() && r.Config.LoadBalancer.MetalLBNamespace == "" {
		return
	}
	host, _ := r.Config.Gossip.Name() // this host's name in its group; checkGossip reports the error
	bgpStatus, err := vipclient.FetchBGP(ctx, vipclient.PathsOf(r.Config))
	switch {
	case errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED): // The VIP process is not running.
		bgpStatus.Sessions = bgp.Try(ctx, host, plan.PeersOf(host)).Sessions // opens a trial session with each of this host's peers
	case err != nil && !plan.Empty(): // With an empty plan, BGP may not be in use at all, so the error is ignored.
		r.warn("run headgate doctor as root; after an upgrade, systemctl restart headgate-vip", "the BGP sessions are not known: %v", err)
		return
	case err == nil:
		// Report BGP settings that were edited, but that the running process has not applied yet.
		processStatus, statusErr := vipclient.FetchStatus(ctx, vipclient.PathsOf(r.Config))
		if message, fix := processStatus.UnappliedBGP(r.Config); statusErr == nil && message != "" {
			r.fail(fix, "%s", message)
		}
	}
	if len(plan.Peers) > 0 && len(plan.PeersOf(host)) == 0 {
		r.warn("add "+host+" to the hosts of a peer in bgp.peers", "no BGP peer is for this host")
	}
	for _, session := range bgpStatus.Sessions {
		r.checkBGPSession(ctx, session)
	}
}

// checkBGPSession adds one line for a session. A session's problem usually has the form "<message>: <fix>". For the faults Lost,
// ProtocolError and LocalError, the text after the colon is a detail of the message instead of a fix.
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
	case message == "": // The session has no problem.
		r.ok("BGP peer %s (AS %d) accepts this host as %s (AS %d)", session.Peer, session.ASN, session.Source, session.LocalASN)
	case hasFailed || hasUnsentPrefixes:
		r.fail(fix, "BGP peer %s: %s", session.Peer, message)
	case session.Established: // The session works but has a problem, such as BFD being down.
		r.warn(fix+r.bfdFirewallHint(ctx, session.Address, session.Source), "BGP peer %s: %s", session.Peer, message)
	default:
		r.warn("headgate bgp status", "BGP peer %s has not answered yet", session.Peer)
	}
}

// bfdFirewallHint returns text to append to a fix, with the command that opens the BFD ports in this host's firewall. It returns "" if
// no firewall blocks them.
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
