package speaker

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"headgate/vip/election"
)

// This file implements the administrator's commands for virtual IPs (VIPs): undrain, stop, move and release. A command may be given on
// any host of the group. The other hosts (members) learn of a move through a request in this host's published state.

// pendingRequest is a move request that this host publishes until it expires.
type outgoing struct {
	request
	till time.Time
}

// undrain makes this host a normal candidate for all VIPs again, including VIPs that the administrator has released.
func (m *machine) undrain() {
	m.draining = false
	for _, u := range m.vipStates {
		u.released = false
	}
}

func (m *machine) stop(now time.Time) {
	if m.stopping.IsZero() {
		m.stopping = now
		m.Log.Info("stopping: the VIPs are handed over")
	}
}

// findVIP looks up a VIP by its name or by one of its IP addresses.
func (m *machine) findVIP(name string) (*vipState, error) {
	for _, u := range m.vipStates {
		if u.Name == name || slices.ContainsFunc(u.Addresses, func(a Address) bool { return a.IP.String() == name }) {
			return u, nil
		}
	}
	names := make([]string, len(m.vipStates))
	for i, u := range m.vipStates {
		names[i] = u.Name
	}
	return nil, fmt.Errorf("no VIP is called %q: write one of %q", name, names)
}

// move starts a handover of the VIP to the given host. This host may be the current owner, the destination, or neither.
func (m *machine) move(now time.Time, vip string, to election.Host) error {
	u, err := m.findVIP(vip)
	if err != nil {
		return err
	}
	if u.Mode == ByAll {
		return fmt.Errorf("%s has no owner, because all healthy hosts announce it: 'headgate drain' or 'headgate vip release' withdraws it from a host", u.Name)
	}
	if err := m.canMoveTo(u, to, now); err != nil {
		return fmt.Errorf("%s cannot be moved to %s: %w", u.Name, to, err)
	}
	if to == m.Host {
		u.released = false
	}
	owner, _ := m.strongest(u)
	switch {
	case u.state == Active && to == m.Host:
		m.pin(u)
	case u.state != Active && owner == nil && to == m.Host: // the VIP has no owner who would need a request
	default:
		if u.state == Active {
			u.want(to, now)
		}
		// Publish the request even if this host is the owner. If the destination has released the VIP, the request undoes that.
		m.nonce = hash32(fmt.Sprint(m.boot, m.nonce))
		m.requests = append(m.requests, outgoing{request{m.nonce, u.id, hostID(to)}, now.Add(requestLasts)})
		m.requests = m.requests[max(0, len(m.requests)-maxRequests):]
	}
	return nil
}

// checkMoveTarget returns an error that explains why the host cannot take the VIP, or nil if it can.
func (m *machine) canMoveTo(u *vipState, to election.Host, now time.Time) error {
	if to == m.Host {
		switch {
		case !m.healthFor(u).Ready:
			return fmt.Errorf("its proxy is not ready: %s", m.health.Reason)
		case m.draining:
			return fmt.Errorf("it is draining: undrain it first")
		}
		if why := m.obstacle(u, now); why != "" && !u.released {
			return fmt.Errorf("%s", why)
		}
		return nil
	}
	p := m.members[to]
	if p == nil {
		return fmt.Errorf("no host of that name is known: write one of %q", append(slices.Sorted(maps.Keys(m.members)), m.Host))
	}
	e := p.state.find(u.id)
	switch {
	case !p.alive:
		return fmt.Errorf("nothing is heard of it: %s", p.reason)
	case e == nil:
		return fmt.Errorf("it does not have this VIP in its configuration")
	case p.state.Draining || p.state.Leaving:
		return fmt.Errorf("it is draining or stopping")
	case !p.readyFor(e):
		return fmt.Errorf("its proxy is not ready")
	}
	// peerEntry.Able is not checked. It is false if the host has released the VIP, but the move request will undo that.
	return nil
}

// release makes this host give up the VIP and not take it again, until undrain or a move to this host.
func (m *machine) release(vip string) error {
	u, err := m.findVIP(vip)
	if err != nil {
		return err
	}
	u.released = true
	return nil
}

// handleMoveRequest carries out a move that the administrator has ordered on the host peer.
func (m *machine) requested(now time.Time, p *member, r request) {
	for _, u := range m.vipStates {
		if u.id != r.VIP {
			continue
		}
		if hostID(m.Host) == r.To {
			u.released = false
			continue
		}
		for _, to := range m.members {
			if to.id != r.To || u.state != Active {
				continue
			}
			m.Log.Info("a move is asked for", "vip", u.Name, "to", to.host, "by", p.host)
			if err := m.canMoveTo(u, to.host, now); err != nil {
				m.Log.Warn("the move cannot be done", "vip", u.Name, "to", to.host, "err", err)
				continue
			}
			u.want(to.host, now)
		}
	}
}
