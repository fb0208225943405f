package upstream

import (
	"cmp"
	"net/netip"
	"strconv"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// Ref identifies an upstream, which is a set of endpoints to balance over. One port of a Service can have several upstreams, called
// variants. For example, "shop/web/80" is its HTTP upstream, and "shop/web/80#tcp4" has its IPv4 endpoints for TCP forwarding.
type Ref struct {
	Service snapshot.Key
	Port    uint16
	// Variant is "" for the default HTTP upstream, a hash for custom balancing settings, or "url" for the host of a URL. For a TCP or UDP
	// stream, it is the transport and optionally the IP family, such as "tcp" or "udp6".
	Variant string
	// MayPointToGateway is set for the upstream of a URL that is allowed to point to this gateway itself. Its ID then ends in "-own".
	MayPointToGateway bool
}

func (r Ref) isUDP() bool { return model.IsUDPVariant(r.Variant) }

func (r Ref) isStream() bool { return model.IsStreamVariant(r.Variant) }

func (r Ref) isTCPInKernel() bool {
	return r.isStream() && !r.isUDP() && strings.ContainsAny(r.Variant, "46")
}

func (r Ref) protocol() string {
	if r.isUDP() {
		return "UDP"
	}
	return "TCP"
}

func (r Ref) acceptsFamily(a netip.Addr) bool {
	if !r.isStream() {
		return true
	}
	if a.Unmap().Is4() {
		return !strings.HasSuffix(r.Variant, "6")
	}
	return !strings.HasSuffix(r.Variant, "4")
}

func (r Ref) ID() model.UpstreamID {
	id := r.Service.String() + "/" + strconv.Itoa(int(r.Port))
	if r.Variant != "" {
		id += "#" + r.Variant
	}
	if r.MayPointToGateway {
		id += "-own"
	}
	return model.UpstreamID(id)
}

// CompareRefs orders references by Service, port and variant.
func CompareRefs(a, b Ref) int {
	return cmp.Or(a.Service.Compare(b.Service), cmp.Compare(a.Port, b.Port), cmp.Compare(a.Variant, b.Variant), compareOwn(a, b))
}

func compareOwn(a, b Ref) int {
	if a.MayPointToGateway == b.MayPointToGateway {
		return 0
	}
	return a.ID().Compare(b.ID())
}

// StreamRef returns the upstream of a stream. The kernel cannot translate between IPv4 and IPv6, so a stream that it forwards gets an
// upstream with a single IP family.
func StreamRef(service snapshot.Key, port uint16, s *model.Stream) Ref {
	ref := Ref{Service: service, Port: port, Variant: string(s.Transport)}
	if !s.KernelCanForward() {
		return ref
	}
	if s.Address.Addr().Is4() {
		ref.Variant += "4"
	} else {
		ref.Variant += "6"
	}
	return ref
}

// appliedMark marks the Variant of a Service from `headgate apply`. It follows the transport, as in "tcp-applied4".
const appliedMark = "-applied"

// ForAppliedService converts a stream's Ref for a Service that the administrator has created with `headgate apply`. No object in the
// cluster can reference the resulting upstream, so it is allowed to point to the API server.
func (r Ref) ForAppliedService() Ref {
	transport := strings.TrimRight(r.Variant, "46")
	family := strings.TrimPrefix(r.Variant, transport)
	r.Variant = transport + appliedMark + family
	return r
}

func (r Ref) isAppliedService() bool { return r.isStream() && strings.Contains(r.Variant, appliedMark) }
