package vipclient

import (
	"context"
	"slices"
	"strings"
	"time"

	"headgate/config"
	"headgate/gateway/bgpconfig"
	"headgate/vip/speaker"
)

// BGPPath answers a GET with BGP. A POST makes the process read the key bgp again.
const BGPPath = "/v1/bgp"

// ServiceGroupPrefix begins the names of the VIP groups that the process makes for the addresses of pools.
const ServiceGroupPrefix = "services-"

// BGP is what `headgate bgp status -o json` prints.
type BGP struct {
	Host     string              `json:"host"`
	Time     time.Time           `json:"time"`
	Problems []string            `json:"problems"`
	Sessions []bgpconfig.Session `json:"sessions"`
	Routes   []bgpconfig.Route   `json:"routes"`
	// AddsToARP is set if some addresses are announced by both ARP and BGP.
	AddsToARP bool `json:"addsToARP,omitempty"`
}

// AskBGP is like Ask.
func AskBGP(ctx context.Context, p Paths) (BGP, error) { return get[BGP](ctx, p, BGPPath) }

// UnappliedBGP says what the process lacks of the key bgp, and which command applies that. Both are empty if it lacks nothing.
func (s Status) UnappliedBGP(c config.Config) (what, fix string) {
	const restart = "systemctl restart headgate-vip"
	plan := c.Peering()
	running := map[string]speaker.Mode{}
	for _, v := range s.VIPs {
		running[v.Name] = v.Mode
	}
	for _, g := range c.VIP.All() {
		if mode, is := g.Mode(plan), running[g.Name]; (mode == bgpconfig.All) != (is == speaker.ByAll) || (mode == bgpconfig.Owner) != (is == speaker.ByOwner) {
			return "the VIP process does not announce " + g.Name + " as bgp.advertisements says", restart
		}
		delete(running, g.Name)
	}
	for _, v := range s.VIPs {
		// An empty plan proves nothing: the caller may have named only the runtime folder of the process, and not its file.
		if !plan.Empty() && running[v.Name].BGP() && !strings.HasPrefix(v.Name, ServiceGroupPrefix) {
			return "the VIP process still has the VIP " + v.Name + ", which is no longer configured", restart
		}
	}
	lacksPeer := slices.ContainsFunc(plan.PeersOf(string(s.Host)), func(p bgpconfig.Peer) bool {
		return !slices.ContainsFunc(s.BGP, func(s bgpconfig.Session) bool {
			discovered := p.Unnumbered() && s.Address.Zone() == p.Interface()
			return s.Peer == p.Name && (s.Address == p.Address.Addr() || discovered)
		})
	})
	switch {
	case !lacksPeer:
		return "", ""
	case s.RoutesOnly:
		return "the VIP process was started before VIPs or pools were configured, so it has no BGP peers", restart
	}
	return "the VIP process does not have the BGP peers of the configuration yet", "headgate reload"
}
