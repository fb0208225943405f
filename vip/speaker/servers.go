package speaker

import (
	"cmp"
	"slices"
	"time"

	"headgate/vip/election"
)

// Role is what a host does for a VIP of BGP.
type Role string

// The roles.
const (
	Joining  Role = "joining"  // it is about to announce the VIP
	Serving  Role = "serving"  // it announces the VIP
	Draining Role = "draining" // it has withdrawn the VIP, and may still have connections
)

// Server is a host that has or will get connections of a VIP of BGP.
type Server struct {
	Host election.Host `json:"host"`
	Role Role          `json:"role"`
	// Ended is set if the speaker of a draining host has ended, as in a restart. Its kernel and its proxy may go on.
	Ended bool `json:"ended,omitempty"`
}

// ServingHosts names the hosts that get new connections: the owner, or all that announce a VIP of the mode ByAll.
func (v VIPStatus) ServingHosts() (hosts []string) {
	if v.Mode != ByAll && v.Owner != "" {
		return []string{string(v.Owner)}
	}
	for _, s := range v.Servers {
		if s.Role == Serving {
			hosts = append(hosts, string(s.Host))
		}
	}
	return hosts
}

// updateServers calls Config.Serve for each VIP whose servers have changed.
func (m *machine) updateServers(now time.Time) {
	if !m.settled { // a host that just started has not heard all members
		return
	}
	for _, u := range m.vipStates {
		if u.Mode.BGP() {
			m.setServers(u, m.servers(u, now))
		}
	}
}

func (m *machine) setServers(u *vipState, list []Server) {
	if slices.Equal(list, u.bgp.servers) {
		return
	}
	u.bgp.servers = list
	if m.Serve != nil {
		m.Serve(u.Name, list)
	}
}

// servers are sorted by name. A host that fell silent, or was killed while it served, is not among them.
func (m *machine) servers(u *vipState, now time.Time) (list []Server) {
	var successor uint32
	if u.offer.to != "" {
		successor = hostID(u.offer.to)
	} else if owner, claimed := m.strongest(u); owner != nil {
		successor = claimed.Offered
	}
	switch {
	case u.state == Active:
		list = append(list, Server{Host: m.Host, Role: Serving})
	case !u.bgp.joining.IsZero(), successor == hostID(m.Host):
		list = append(list, Server{Host: m.Host, Role: Joining})
	case m.drainsConnections(u, now):
		list = append(list, Server{Host: m.Host, Role: Draining})
	}
	for _, p := range m.members {
		e := p.state.find(u.id)
		_, keeps := p.keeping[u.id]
		switch {
		case p.alive && e != nil && e.Claim == claimActive:
			list = append(list, Server{Host: p.host, Role: Serving})
		case p.alive && e != nil && (e.Claim == claimProbing || successor == p.id):
			list = append(list, Server{Host: p.host, Role: Joining})
		case keeps && (p.alive || p.proven && now.Sub(p.since) < m.KeepFlows):
			list = append(list, Server{Host: p.host, Role: Draining, Ended: !p.alive})
		}
	}
	slices.SortFunc(list, func(a, b Server) int { return cmp.Compare(a.Host, b.Host) })
	return list
}
