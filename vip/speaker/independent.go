package speaker

// This file has the rules for VIPs that need neither the proxy nor the cluster: see VIP.Independent.

// healthFor is the health of the proxy, as far as it matters to a VIP. A host that is forbidden to serve, for example because another
// host has the same name, serves no independent VIP either.
func (m *machine) healthFor(u *vipState) Health {
	if u.Independent && m.health.Why != Forbidden {
		return Health{Ready: true}
	}
	return m.health
}

// able is what this host publishes as entry.Able. Other hosts ignore message.Ready for an independent VIP, so its entry must say it all.
func (m *machine) able(u *vipState, obstacle string) bool {
	return obstacle == "" && (!u.Independent || m.healthFor(u).Ready)
}

// markIndependent completes a member's decoded message from this host's own configuration.
func (m *machine) markIndependent(state *message) {
	for _, u := range m.vipStates {
		if !u.Independent {
			continue
		}
		if e := state.find(u.id); e != nil {
			e.independent = true
		}
	}
}

// readyFor is the counterpart of healthFor for a member. e is the member's entry for the VIP.
func (p *member) readyFor(e *entry) bool { return p.state.Ready || e.independent && e.Able }
