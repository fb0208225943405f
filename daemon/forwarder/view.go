package forwarder

import (
	"net/netip"

	"headgate/gateway/forward"
	"headgate/vip/nat"
	"headgate/vip/speaker"
)

// View is the result of the last update. Its maps must not be changed.
type View struct {
	Services map[forward.Key]*forward.Service
	InKernel int                   // how many of them the kernel forwards
	VIPOf    map[netip.Addr]string // the name of the VIP or group of each shared address
	// WildcardVIPs are the shared addresses on which a listener on 0.0.0.0 or :: is reachable.
	WildcardVIPs []netip.Addr
}

func (s *Services) View() View {
	state := s.appliedState.Load()
	return View{Services: state.services, InKernel: state.countInKernel(), VIPOf: state.vipOf, WildcardVIPs: state.vipsOfWildcardListeners()}
}

func (s *Services) Network() *nat.Network { return s.appliedState.Load().network }

// Groups returns the groups of service addresses with which the speaker starts. It must be called before Run.
func (s *Services) Groups() []speaker.VIP { return s.placementInSpeaker.groups }

// ImpededVIPs names the VIPs that this host should leave to others, because it cannot serve all their services.
func (s *Services) ImpededVIPs() []string { return s.blocked.Load().vips }
