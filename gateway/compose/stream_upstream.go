package compose

import (
	"net/netip"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// streamRef names the upstream of a stream. The kernel does not translate between families, so its upstreams have only one.
func streamRef(service snapshot.Key, port uint16, s *model.Stream) upstreamRef {
	ref := upstreamRef{service: service, port: port, policy: string(s.Transport)}
	switch {
	case !s.InKernel():
	case s.Address.Addr().Is4():
		ref.policy += "4"
	default:
		ref.policy += "6"
	}
	return ref
}

func (r upstreamRef) isUDP() bool { return strings.HasPrefix(r.policy, string(model.UDP)) }

func (r upstreamRef) ofStream() bool {
	return r.isUDP() || strings.HasPrefix(r.policy, string(model.TCP))
}

func (r upstreamRef) protocol() string {
	if r.isUDP() {
		return "UDP"
	}
	return "TCP"
}

// takes reports whether an address is of a family that the upstream can use.
func (r upstreamRef) takes(a netip.Addr) bool {
	other := "4"
	if a.Unmap().Is4() {
		other = "6"
	}
	return !r.ofStream() || !strings.HasSuffix(r.policy, other)
}

// protocolOf spells a transport as Services do.
func protocolOf(t model.Transport) string { return strings.ToUpper(string(t)) }

// checkOverTCP moves the health check of a UDP port to a TCP port of the same peers: that of the same number, or else the first.
// It returns nil if there is none.
func (u *upstreamBuild) checkOverTCP(check model.HealthCheck, peers []reach.Peer) *model.HealthCheck {
	port := servicePort(u.service, u.ref.port, "TCP")
	for i := 0; port == nil && i < len(u.service.Ports); i++ {
		port = servicePort(u.service, u.service.Ports[i].Number, "TCP")
	}
	if port == nil {
		return nil
	}
	var ofPods uint16
	for _, slice := range u.inputs.slices[u.ref.service] {
		if number, ok := slicePort(slice, port); ok {
			ofPods = number
		}
	}
	for _, p := range peers {
		number := ofPods
		if p.Way == reach.WayNodePort {
			number = port.NodePort
		}
		if number == 0 || check.Port != 0 && check.Port != number {
			return nil
		}
		check.Port = number
	}
	return &check
}
