package placement

import (
	"fmt"
	"net/netip"

	"headgate/gateway/model"
)

// These are the quotas for the Gateway listeners of one namespace. Ports are expensive, because each needs a server block in
// nginx.conf that repeats all proxy settings.
const (
	maxListeners         = 2048
	maxListenerPorts     = 64
	maxListenerSockets   = 256
	maxListenerNameBytes = 192 << 10
	maxListenerTLSBytes  = 16 << 20

	// All namespaces together may have totalQuotaFactor times the ports and sockets of one namespace.
	totalQuotaFactor = 4
	// MaxPortNameBytes limits the size of the hostnames on one address and port. The proxy stores them in one record, whose size is limited. A
	// record can hold twice this size, because the one for 192.0.2.1:443, for example, also gets the hostnames of 0.0.0.0:443.
	MaxPortNameBytes = 480 << 10
)

// listenerUsage is the part of each quota that is in use. A socket is a port on one address, so port 443 on two addresses counts as
// one port and two sockets.
type listenerUsage struct {
	listeners, nameBytes, tlsBytes int
	// These maps count the listeners that use each key.
	ports         map[uint16]int
	sockets       map[netip.AddrPort]int
	countedTLSIDs map[string]int // IDs of the certificates and CAs that tlsBytes includes
}

// The key "" holds the total.
type usageByNamespace map[string]*listenerUsage

func (all usageByNamespace) forNamespace(namespace string) *listenerUsage {
	if all[namespace] == nil {
		all[namespace] = &listenerUsage{ports: map[uint16]int{}, sockets: map[netip.AddrPort]int{}, countedTLSIDs: map[string]int{}}
	}
	return all[namespace]
}

func (l *Listener) nameBytes() int { return NameBytes(l.Host, l.ID) }

// NameBytes is the size of one hostname and its listener's ID in the JSON of a port, where they appear as `"<host>":"<id>",`.
func NameBytes(host model.HostName, id model.ListenerID) int {
	return len(host) + len(id) + len(`"":"",`)
}

func (l *Listener) tlsBytesByID() map[string]int {
	sizes := map[string]int{}
	for _, c := range l.usableCertificates {
		sizes[string(c.ID)] = len(c.Key)
		for _, der := range c.Chain {
			sizes[string(c.ID)] += len(der)
		}
	}
	// The hostnames of the certificates are stored with the listener, so they count under its ID.
	for _, c := range l.ModelListener.Certificates {
		for _, name := range c.Names {
			sizes[string(l.ID)] += len(name)
		}
	}
	if clientCAs := l.ModelListener.Clients; clientCAs != nil {
		sizes[clientCAs.ID] = len(clientCAs.PEM)
	}
	return sizes
}

// hasRoomFor reports whether the address's port and socket are either counted already, or still fit into the quota.
// quotaFactor is 1 for the usage of one namespace, and totalQuotaFactor for the total.
func (u *listenerUsage) hasRoomFor(a netip.AddrPort, quotaFactor int) bool {
	portFits := u.ports[a.Port()] > 0 || len(u.ports) < quotaFactor*maxListenerPorts
	socketFits := u.sockets[a] > 0 || len(u.sockets) < quotaFactor*maxListenerSockets
	return portFits && socketFits
}

func (g *gatewayBuild) chargeQuota(l *Listener) string {
	usage := g.quotaUsage.forNamespace(l.Owner.Namespace)
	total := g.quotaUsage.forNamespace("")
	// A certificate or CA that several listeners of the namespace share counts only once.
	sizes := l.tlsBytesByID()
	tlsBytes := usage.tlsBytes
	for id, size := range sizes {
		if usage.countedTLSIDs[id] == 0 {
			tlsBytes += size
		}
	}
	nameBytes := usage.nameBytes + l.nameBytes()
	if usage.listeners == maxListeners || nameBytes > maxListenerNameBytes || tlsBytes > maxListenerTLSBytes {
		return fmt.Sprintf("a namespace may have %d listeners, with %d KiB of names and %d MiB of certificates; remove some",
			maxListeners, maxListenerNameBytes>>10, maxListenerTLSBytes>>20)
	}
	for _, a := range l.Addresses {
		if !g.needsNewSocket(l, a) {
			continue
		}
		if !usage.hasRoomFor(a, 1) || !total.hasRoomFor(a, totalQuotaFactor) {
			return fmt.Sprintf("too many ports for HTTP, HTTPS and TLS are open: a namespace may use %d port numbers, and %d pairs of address "+
				"and port, and all namespaces together may use %d times as many; write a port that is open already",
				maxListenerPorts, maxListenerSockets, totalQuotaFactor)
		}
		usage.ports[l.Port]++
		usage.sockets[a]++
		total.ports[l.Port]++
		total.sockets[a]++
	}
	l.tlsBytes = sizes
	usage.listeners++
	usage.nameBytes = nameBytes
	usage.tlsBytes = tlsBytes
	for id := range sizes {
		usage.countedTLSIDs[id]++
	}
	return ""
}

func (g *gatewayBuild) needsNewSocket(l *Listener, a netip.AddrPort) bool {
	return schemeOf(l.Protocol) != "" && g.configuredListenerIndex(a) < 0
}

func (g *gatewayBuild) refundQuota(l *Listener) {
	usage, total := g.quotaUsage.forNamespace(l.Owner.Namespace), g.quotaUsage.forNamespace("")
	for _, a := range l.Addresses {
		if g.needsNewSocket(l, a) {
			release(usage.ports, l.Port)
			release(usage.sockets, a)
			release(total.ports, l.Port)
			release(total.sockets, a)
		}
	}
	for id, size := range l.tlsBytes {
		if release(usage.countedTLSIDs, id) {
			usage.tlsBytes -= size
		}
	}
	usage.nameBytes -= l.nameBytes()
	if usage.listeners--; usage.listeners == 0 {
		delete(g.quotaUsage, l.Owner.Namespace)
	}
}

func release[K comparable](users map[K]int, key K) (wasLast bool) {
	if users[key]--; users[key] > 0 {
		return false
	}
	delete(users, key)
	return true
}
