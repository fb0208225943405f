package gatewayapi

import (
	"cmp"
	"fmt"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/model"
	"headgate/gateway/problem"
)

type listenerKey struct {
	udp  bool
	port gatewayv1.PortNumber
	host model.HostName
}

func (l *listener) keyFor(host model.HostName) listenerKey {
	return listenerKey{udp: l.spec.Protocol == gatewayv1.UDPProtocolType, port: l.spec.Port, host: host}
}

func (l *listener) portKey() listenerKey { return l.keyFor("") }

// HTTPS and TLS can share a port, because SNI tells them apart.
func (l *listener) conflictWith(other *listener, otherName string) *fault {
	if other == nil || other == l {
		return nil
	}
	otherIsDisabled := other.translated == nil
	if otherIsDisabled || l.portKey() != other.portKey() {
		return nil
	}
	bothUseTLS := l.usesTLS() && other.usesTLS()
	switch {
	case l.spec.Protocol != other.spec.Protocol && !bothUseTLS:
		return newFault(l.field, gatewayv1.ListenerReasonProtocolConflict,
			fmt.Sprintf("%s has port %d with the protocol %s; write another port", otherName, l.spec.Port, other.spec.Protocol))
	case l.host == other.host:
		return newFault(l.field, gatewayv1.ListenerReasonHostnameConflict, fmt.Sprintf(
			"%s has port %d for %s; write another hostname or port", otherName, l.spec.Port, problem.Quote(l.host.String())))
	}
	return nil
}

// resolveListenerConflicts disables conflicting listeners. The Gateway wins over its ListenerSets, and an older set wins over a newer one.
// If two listeners of the same object conflict, both are disabled. A listener that has lost to another object causes no further conflicts.
func (g *gateway) resolveListenerConflicts() {
	const earlier = "the Gateway or an older ListenerSet"
	// One listener for each port is enough, because the accepted listeners of a port have compatible protocols.
	acceptedByPort := map[listenerKey]*listener{}
	acceptedByHost := map[listenerKey]*listener{}
	for _, p := range g.members {
		p.dropConflicted(func(l *listener) *fault {
			onSamePort := acceptedByPort[l.portKey()]
			withSameHost := acceptedByHost[l.keyFor(l.host)]
			return cmp.Or(l.conflictWith(onSamePort, earlier), l.conflictWith(withSameHost, earlier))
		})
		p.dropConflicted(func(l *listener) *fault {
			for _, other := range p.listeners {
				if f := l.conflictWith(other, "another listener of this object"); f != nil {
					return f
				}
			}
			return nil
		})
		for _, l := range p.listeners {
			if l.translated != nil {
				acceptedByPort[l.portKey()] = l
				acceptedByHost[l.keyFor(l.host)] = l
			}
		}
	}
}

// All conflicts are found before any listener is disabled. Otherwise the second of two conflicting listeners would survive, because a
// disabled listener conflicts with nothing.
func (p *parent) dropConflicted(conflict func(*listener) *fault) {
	for _, l := range p.listeners {
		if l.translated != nil {
			l.conflict = conflict(l)
		}
	}
	for _, l := range p.listeners {
		if l.conflict != nil {
			l.translated = nil
		}
	}
}
