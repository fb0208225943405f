package speaker

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"headgate/vip/election"
)

// outgoing is a request of this host.
type outgoing struct {
	request
	till time.Time
}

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

// move asks the owner of the VIP, which may be this host, to give it to another one, and that one to take it.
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
	case u.state != Active && owner == nil && to == m.Host: // a free VIP is taken without a request
	default:
		if u.state == Active {
			u.want(to, now)
		}
		// The request is published in any case, so that a host that released the VIP learns that it is wanted there.
		m.nonce = hash32(fmt.Sprint(m.boot, m.nonce))
		m.requests = append(m.requests, outgoing{request{m.nonce, u.id, hostID(to)}, now.Add(requestLasts)})
		m.requests = m.requests[max(0, len(m.requests)-maxRequests):]
	}
	return nil
}

// canMoveTo says why the host cannot take the VIP.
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
	// A host that released the VIP becomes able again when it hears that it is wanted.
	return nil
}

func (m *machine) release(vip string) error {
	u, err := m.findVIP(vip)
	if err != nil {
		return err
	}
	u.released = true
	return nil
}

// requested carries out a move that was ordered on another host.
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
