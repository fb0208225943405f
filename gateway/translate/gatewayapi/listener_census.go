package gatewayapi

import (
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/model"
)

// counts has no entries of zero.
type counts[K comparable] map[K]int

func (c counts[K]) add(key K, delta int) {
	if c[key] += delta; c[key] == 0 {
		delete(c, key)
	}
}

type portProtocol struct {
	port     gatewayv1.PortNumber
	protocol gatewayv1.ProtocolType
}

// listenerCensus counts the listeners of a Gateway and its ListenerSets, so that one can be compared with all others without visiting them.
type listenerCensus struct {
	// These two include the listeners that have lost a conflict.
	byHost     counts[listenerKey]
	byProtocol counts[portProtocol]
	// These two have only the accepted listeners with TLS. tlsUnder counts each under all wider hostnames than its own.
	tlsAt, tlsUnder counts[listenerKey]

	inSetsByNamespace counts[string]
	fullNamespaces    map[string]bool // where maxSetListeners has refused a ListenerSet
}

func newListenerCensus() listenerCensus {
	return listenerCensus{
		byHost: counts[listenerKey]{}, byProtocol: counts[portProtocol]{}, tlsAt: counts[listenerKey]{}, tlsUnder: counts[listenerKey]{},
		inSetsByNamespace: counts[string]{}, fullNamespaces: map[string]bool{},
	}
}

func (c *listenerCensus) countListeners(p *parent, delta int) {
	for _, l := range p.listeners {
		if isInvalid := l.id == ""; isInvalid {
			continue
		}
		c.byHost.add(l.keyFor(l.host), delta)
		c.byProtocol.add(portProtocol{l.spec.Port, l.spec.Protocol}, delta)
		if l.translated != nil && l.usesTLS() {
			c.tlsAt.add(l.keyFor(l.host), delta)
			for wider := range l.widerKeys {
				c.tlsUnder.add(wider, delta)
			}
		}
	}
}

func (l *listener) widerKeys(yield func(listenerKey) bool) {
	for name := l.host; name != model.AnyHost; {
		if name = name.Wider(); !yield(l.keyFor(name)) {
			return
		}
	}
}

// overlaps reports whether another TLS listener on the port has a wider or narrower hostname, as with "a.shop.test" and "*.shop.test".
func (c *listenerCensus) overlaps(l *listener) bool {
	if l.translated == nil || !l.usesTLS() {
		return false
	}
	for wider := range l.widerKeys {
		if c.tlsAt[wider] > 0 {
			return true
		}
	}
	return c.tlsUnder[l.keyFor(l.host)] > 0
}

// isIndependent reports whether a counted ListenerSet has no conflict, and everything else would be translated alike without it.
// In doubt, the answer is no.
func (c *listenerCensus) isIndependent(p *parent) bool {
	own := newListenerCensus()
	own.countListeners(p, 1)
	for key := range own.byHost {
		if c.byHost[key] > 1 || c.tlsUnder[key] > own.tlsUnder[key] {
			return false
		}
	}
	for key, n := range own.tlsUnder {
		if isOnlyOverlap := c.tlsAt[key] > own.tlsAt[key] && c.tlsUnder[key] == n; isOnlyOverlap {
			return false
		}
	}
	for key, n := range own.byProtocol {
		// The first HTTPS listener of a port makes the Gateway read the port's client CAs.
		if c.byProtocol[key] == n || c.mixesProtocols(key.port) {
			return false
		}
	}
	return !c.fullNamespaces[p.claim.Meta.Namespace]
}

func (c *listenerCensus) mixesProtocols(port gatewayv1.PortNumber) bool {
	has := func(protocol gatewayv1.ProtocolType) int { return min(1, c.byProtocol[portProtocol{port, protocol}]) }
	encrypted := max(has(gatewayv1.HTTPSProtocolType), has(gatewayv1.TLSProtocolType))
	return encrypted+has(gatewayv1.HTTPProtocolType)+has(gatewayv1.TCPProtocolType) > 1
}
