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

// checkBGP reports the BGP sessions of the VIP process (headgate-vip). It connects to the routers itself only if that process is not
// running, because a router accepts only one session per address.
func (r *run) bgp(ctx context.Context) {
	plan := r.Config.Peering()
	if plan.Empty() && r.Config.LoadBalancer.MetalLBNamespace == "" {
		return
	}
	host, _ := r.Config.Gossip.Name() // checkGossip reports this error
	s, err := vipclient.AskBGP(ctx, vipclient.PathsOf(r.Config))
	switch {
	case errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED):
		s.Sessions = bgp.Try(ctx, host, plan.PeersOf(host)).Sessions
	case err != nil && !plan.Empty():
		r.warn("run headgate doctor as root; after an upgrade, systemctl restart headgate-vip", "the BGP sessions are not known: %v", err)
		return
	case err == nil:
		process, err := vipclient.Ask(ctx, vipclient.PathsOf(r.Config))
		if what, fix := process.UnappliedBGP(r.Config); err == nil && what != "" {
			r.fail(fix, "%s", what)
		}
	}
	if len(plan.Peers) > 0 && len(plan.PeersOf(host)) == 0 {
		r.warn("add "+host+" to the hosts of a peer in bgp.peers", "no BGP peer is for this host")
	}
	for _, session := range s.Sessions {
		r.bgpSession(ctx, session)
	}
}

// checkBGPSession adds one line for a session. A session's problem usually has the form "<message>: <fix>". For the three faults
// below, the text after the colon is a detail instead of a fix.
func (r *run) bgpSession(ctx context.Context, s bgpconfig.Session) {
	what, fix, hasFix := strings.Cut(s.Problem(), ": ")
	if !hasFix || s.Fault == bgpconfig.Lost || s.Fault == bgpconfig.ProtocolError || s.Fault == bgpconfig.LocalError {
		what = s.Problem()
		fix = "headgate bgp status, and the log of the router"
	}
	switch {
	case what == "":
		r.ok("BGP peer %s (AS %d) accepts this host as %s (AS %d)", s.Peer, s.ASN, s.Source, s.LocalASN)
	case !s.Established && s.Fault != "", s.Unsent != "":
		r.fail(fix, "BGP peer %s: %s", s.Peer, what)
	case s.Established:
		r.warn(fix+r.openBFD(ctx, s.Address, s.Source), "BGP peer %s: %s", s.Peer, what)
	default:
		r.warn("headgate doctor, again", "BGP peer %s has not answered yet", s.Peer)
	}
}

// bfdFirewallHint returns text to append to a fix, with the command that opens the BFD ports in this host's firewall. It returns "" if
// no firewall blocks them.
func (r *run) openBFD(ctx context.Context, router, source netip.Addr) string {
	chains, _ := r.firewalls(ctx) // after an error, the fix just has no command
	here, _ := own()              // without an interface, the command uses firewalld's default zone
	var openings []firewall.Opening
	for _, port := range []uint16{bfd.SingleHopPort, bfd.MultihopPort} {
		openings = append(openings, firewall.Opening{From: router.WithZone(""), Protocol: "udp", Port: port, Interface: here[source.WithZone("")]})
	}
	if command := chains.Open(openings); command != "" {
		return "; on this host: " + command
	}
	return ""
}
