package gossip

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"headgate/internal/retry"
	"headgate/internal/tick"
)

// keepJoining tries to join all configured peers (other edge hosts) that are not members, immediately and then periodically.
// That is necessary because memberlist never contacts a host again once it has declared it dead.
func (g *Gossip) keepJoining(ctx context.Context) {
	for first := true; ; first = false {
		for _, address := range g.missingPeers(ctx) {
			g.join(ctx, address)
		}
		g.conditions.expire()
		if ctx.Err() != nil {
			return
		}
		if first {
			close(g.joined)
		}
		if !retry.Sleep(ctx, tick.Until(g.cfg.JoinInterval)) {
			return
		}
	}
}

func (g *Gossip) missingPeers(ctx context.Context) []netip.AddrPort {
	seen := map[netip.AddrPort]bool{g.address: true}
	for _, m := range g.Members() {
		seen[m.Address] = true
	}
	var list []netip.AddrPort
	for _, p := range g.cfg.Peers {
		for _, address := range g.resolve(ctx, p) {
			isOwnName := address.Addr().IsLoopback() && !g.address.Addr().IsLoopback() && address.Port() == g.address.Port()
			if !seen[address] && !isOwnName {
				seen[address] = true
				list = append(list, address)
			}
		}
	}
	return list
}

func (g *Gossip) resolve(ctx context.Context, peer string) []netip.AddrPort {
	host, port, err := splitPeer(peer, g.address.Port())
	if err != nil {
		return nil // cannot happen, because the configuration was validated
	}
	ips, err := g.lookUp(ctx, host)
	if err != nil {
		g.conditions.record(Unresolved, peer, "look up the host: "+err.Error())
		return nil
	}
	g.conditions.clear(peer, Unresolved)
	list := make([]netip.AddrPort, 0, len(ips))
	for _, ip := range ips {
		list = append(list, netip.AddrPortFrom(ip.Unmap(), port))
	}
	return list
}

func (g *Gossip) lookUp(ctx context.Context, host string) ([]netip.Addr, error) {
	if ip, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{ip}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	ips, err := g.cfg.Lookup(ctx, host)
	if err == nil && len(ips) == 0 {
		err = errors.New("the name has no address")
	}
	return ips, err
}

// join tries to join one peer. It first sends a hello request, for two reasons: the response explains why a join cannot work, such as
// a wrong key, and it supplies the current key if this host has missed a rotation.
func (g *Gossip) join(ctx context.Context, address netip.AddrPort) {
	peer := address.String()
	defer func() {
		// The peer may have joined this host while this attempt was failing. keepJoining skips members, so no later attempt would clear the
		// failure that was just recorded. Clear it here.
		if slices.ContainsFunc(g.Members(), func(m Member) bool { return m.Address == address }) {
			g.conditions.clear(peer, Unreachable, JoinFailed)
		}
	}()
	peerGreeting, response, err := g.sendHello(ctx, peer)
	switch {
	case ctx.Err() != nil:
		return
	case err != nil && isDialError(err):
		g.conditions.record(Unreachable, peer, "no connection to the host: "+rootCause(err).Error())
		return
	case errors.Is(err, context.DeadlineExceeded):
		g.conditions.record(Unreachable, peer, fmt.Sprintf("no response from the host within %s", controlTimeout))
		return
	case err != nil:
		g.conditions.record(JoinFailed, peer, "the host does not speak headgate's protocol: "+err.Error())
		return
	}
	g.conditions.clear(peer, Unreachable)
	if !g.handleVerdict(peer, peerGreeting, response) {
		return
	}
	if peerGreeting.Host == g.cfg.Host {
		// The peer has our host name. The instance ID tells whether it is this very process, or another one whose name clashes with ours.
		if response.Instance != g.instance {
			g.resolveNameClash(clashParty{
				address:        peer,
				instance:       response.Instance,
				age:            time.Duration(response.AgeMs) * time.Millisecond,
				refusesToServe: response.RefusesToServe,
			})
		}
		return
	}
	port := strconv.Itoa(int(address.Port()))
	hostPort := net.JoinHostPort(address.Addr().String(), port)
	if _, err := g.memberlist.Join([]string{hostPort}); err != nil {
		g.conditions.record(JoinFailed, peer, "join: "+err.Error())
		return
	}
	g.conditions.clear(peer, JoinFailed)
}

func isDialError(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial"
}

// The outer errors only repeat details, such as the address, that the report already has.
func rootCause(err error) error {
	for {
		next := errors.Unwrap(err)
		if next == nil {
			return err
		}
		err = next
	}
}

func (g *Gossip) handleVerdict(peer string, peerGreeting greeting, response peerResponse) bool {
	if peerGreeting.Verdict != welcome {
		g.recordRefusal(peer, peerGreeting)
		return false
	}
	g.conditions.clear(peer, WrongKey, RetiredKey, BehindKey, OtherCluster)
	if response.Error != "" {
		g.conditions.record(JoinFailed, peer, response.Error)
		return false
	}
	if err := g.adoptPeerKeyring(response); err != nil {
		g.conditions.record(JoinFailed, peer, "adopt the gossip keys of that host: "+err.Error())
		return false
	}
	return true
}

func (g *Gossip) recordRefusal(peer string, peerGreeting greeting) {
	localKeys := g.secretRing.Load()
	switch peerGreeting.Verdict {
	case otherCluster:
		g.conditions.record(OtherCluster, peer,
			fmt.Sprintf("host %q is in the group %q, but this host is in %q: write the same gossip.group, or remove that host from gossip.members",
				peerGreeting.Host, peerGreeting.Cluster, g.cfg.Cluster))
	case keyWasRetired:
		g.conditions.record(RetiredKey, peer,
			fmt.Sprintf("host %q reports that this host's key %s was retired at %s, while this host was away: "+
				"copy that host's keyring to gossip.keyFile here",
				peerGreeting.Host, localKeys.Secrets[0].ID(), peerGreeting.RetiredAt))
	case unknownKey:
		// The peer does not know our key. The ID of the peer's own key shows why:
		//   - If we still accept that key, the peer has only missed a key rotation.
		//   - If we have retired that key, the peer has been away for too long.
		//   - Otherwise, the two hosts were configured with different secrets.
		if _, accepted := localKeys.byID(peerGreeting.KeyID); accepted {
			g.conditions.record(BehindKey, peer,
				fmt.Sprintf("host %q was away during the rotation and still uses the key %s: it fetches the new one when it reaches this host",
					peerGreeting.Host, peerGreeting.KeyID))
			return
		}
		if at, retired := localKeys.retiredAt(peerGreeting.KeyID); retired {
			g.conditions.record(RetiredKey, peer,
				fmt.Sprintf("host %q still has the key %s, which was retired at %s: copy this host's keyring to gossip.keyFile on that host",
					peerGreeting.Host, peerGreeting.KeyID, at.UTC().Format(time.RFC3339)))
			return
		}
		g.conditions.record(WrongKey, peer, fmt.Sprintf("host %q has the key %s, but this host has %s: give all hosts the same secret",
			peerGreeting.Host, peerGreeting.KeyID, localKeys.Secrets[0].ID()))
	default:
		g.conditions.record(JoinFailed, peer, fmt.Sprintf("host %q sent a response that this version of headgate does not understand",
			peerGreeting.Host))
	}
}
