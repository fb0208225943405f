package bgp

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"headgate/gateway/bgpconfig"
	"headgate/internal/tick"
	"headgate/vip/ether"
	"headgate/vip/ndp"
)

const (
	// discoveryInterval is the shortest time between two router solicitations or advertisements while a session is down, and how long a
	// router gets to answer. It is RTR_SOLICITATION_INTERVAL of RFC 4861 section 10.
	discoveryInterval = 4 * time.Second
	// advertisementInterval is the time between router advertisements while the session is up. Some routers forget a neighbor that stops
	// advertising. FRR uses the same interval.
	advertisementInterval = 10 * time.Second
)

// linkState is what a peer on a link-local address needs for unnumbered BGP. In unnumbered BGP, both ends are configured with only an
// interface, and each learns the address of the other from its IPv6 router advertisements.
type linkState struct {
	// advertising is set if this host sends router advertisements to the peer. It always sends them to an unnumbered peer. To a peer with a
	// configured link-local address, it sends them once that peer has rejected a connection: the peer's own configuration may name only the
	// interface, and then it needs an advertisement to learn this host's address.
	advertising    bool
	lastAdvertised time.Time  // when a connection attempt last sent an advertisement
	router         netip.Addr // the router's most recently discovered address
}

// timer returns a channel that fires when an established session should repeat its router advertisement. It returns nil if this host does
// not advertise.
func (l *linkState) timer() <-chan time.Time {
	if !l.advertising {
		return nil
	}
	return tick.After(advertisementInterval)
}

// resolve prepares a connection attempt. It sends a router advertisement if one is due, and returns the peer's configuration (p.Peer). For
// an unnumbered peer, the result has the router's discovered address.
func (p *peer) resolve(ctx context.Context) (bgpconfig.Peer, error) {
	if !p.link.advertising {
		return p.Peer, nil
	}
	// Advertise at most once per discoveryInterval, unless the router's address is still unknown.
	undiscovered := p.Unnumbered() && !p.link.router.IsValid()
	if undiscovered || time.Since(p.link.lastAdvertised) >= discoveryInterval {
		p.link.lastAdvertised = time.Now()
		if err := p.discover(ctx); err != nil {
			return bgpconfig.Peer{}, p.explainDiscovery(err)
		}
	}
	resolved := p.Peer
	if p.Unnumbered() {
		resolved.Address = netip.AddrPortFrom(p.link.router, p.Address.Port())
	}
	return resolved, nil
}

// discover sends a router advertisement and, for an unnumbered peer, looks for the router's address. If the router does not respond, a
// previously discovered address stays in use.
func (p *peer) discover(ctx context.Context) error {
	if err := p.advertise(); err != nil || !p.Unnumbered() {
		return err
	}
	router, err := ndp.FindRouter(ctx, p.Interface(), discoveryInterval)
	if errors.Is(err, ndp.ErrNoRouter) && p.link.router.IsValid() {
		return nil
	}
	if err == nil {
		p.link.router = router
	}
	return err
}

// explainDiscovery converts an error of router discovery into advice for the operator.
func (p *peer) explainDiscovery(err error) error {
	switch {
	case errors.Is(err, ether.ErrNoInterface):
		return newFault(bgpconfig.Unreachable, "this host has no interface %s: write the one that leads to the router. "+
			"An entry of bgp.peers replaces MetalLB's BGPPeer of the same name", p.Interface())
	case errors.Is(err, ndp.ErrNoRouter):
		return newFault(bgpconfig.NoAnswer, "no IPv6 router advertisement arrives on %s: configure the router's port as an unnumbered neighbor, "+
			"and let ICMPv6 pass the firewall of this host", p.Interface())
	}
	return newFault(bgpconfig.Unreachable,
		"router discovery fails on %s (%v): check that the interface is up and has a link-local IPv6 address",
		p.Interface(), err)
}

// advertise sends one router advertisement. If the router's address is configured, the advertisement goes only to that address,
// because the link may have other machines.
func (p *peer) advertise() error {
	if p.Unnumbered() {
		return ndp.AdvertiseRouter(p.Interface(), netip.IPv6LinkLocalAllNodes())
	}
	return ndp.AdvertiseRouter(p.Interface(), p.Address.Addr())
}

// repeatAdvertisement sends a router advertisement during a session. It only logs an error, because the hold timer and BFD already
// detect a failed link.
func (p *peer) repeatAdvertisement() {
	// InNamespace calls the function in the network namespace of the BGP speaker.
	if err := p.speaker.InNamespace(p.advertise); err != nil {
		p.log.Debug("router advertisement not sent", "iface", p.Interface(), "err", err)
	}
}
