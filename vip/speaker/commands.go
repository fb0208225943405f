package speaker

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"headgate/vip/election"
)

// The members learn of a move through a request in the published state of the host that got the command.

// pendingRequest is a move request that this host publishes until it expires.
type pendingRequest struct {
	moveRequest
	expires time.Time
}

func (m *machine) undrain() {
	m.drainedByAdmin = false
	for _, vip := range m.vipStates {
		vip.releasedByAdmin = false
	}
}

func (m *machine) stop(now time.Time) {
	if !m.isStopping() {
		m.stoppingSince = now
		m.Log.Info("stopping: the VIPs are handed over")
	}
}

func (m *machine) findVIP(name string) (*vipState, error) {
	for _, vip := range m.vipStates {
		if vip.Name == name || slices.ContainsFunc(vip.Addresses, func(a Address) bool { return a.IP.String() == name }) {
			return vip, nil
		}
	}
	names := make([]string, len(m.vipStates))
	for i, vip := range m.vipStates {
		names[i] = vip.Name
	}
	return nil, fmt.Errorf("no VIP is called %q: write one of %q", name, names)
}

// move starts a handover of the VIP to the given host. This host may be the current owner, the destination, or neither.
func (m *machine) move(now time.Time, vipName string, to election.Host) error {
	vip, err := m.findVIP(vipName)
	if err != nil {
		return err
	}
	if vip.Mode == ByAll {
		return fmt.Errorf(
			"%s has no owner, because all healthy hosts announce it: 'headgate drain' or 'headgate vip release' withdraws it from a host",
			vip.Name)
	}
	if err := m.checkMoveTarget(vip, to, now); err != nil {
		return fmt.Errorf("%s cannot be moved to %s: %w", vip.Name, to, err)
	}
	if to == m.Host {
		vip.releasedByAdmin = false
	}
	otherOwner, _ := m.strongestLiveOwner(vip)
	isOwnedHere := vip.state == Active
	isUnowned := !isOwnedHere && otherOwner == nil
	switch {
	case isOwnedHere && to == m.Host:
		m.pin(vip) // the VIP is already here; keep a host with a higher priority from taking it back
	case isUnowned && to == m.Host:
		// Nothing more to do: this host is a candidate again, and there is no owner to ask for a handover.
	default:
		if isOwnedHere {
			vip.handover.requestMove(to, now)
		}
		// Publish the request even if this host is the owner. If the destination has released the VIP, the request undoes that.
		// The nonce is a new ID for each request, so that the members handle it only once.
		m.lastMoveRequestID = hash32(fmt.Sprint(m.bootID, m.lastMoveRequestID))
		move := moveRequest{Nonce: m.lastMoveRequestID, VIP: vip.id, To: hostID(to)}
		m.moveRequests = append(m.moveRequests, pendingRequest{moveRequest: move, expires: now.Add(moveRequestLifetime)})
		if excess := len(m.moveRequests) - maxRequests; excess > 0 {
			m.moveRequests = m.moveRequests[excess:]
		}
	}
	return nil
}

func (m *machine) checkMoveTarget(vip *vipState, to election.Host, now time.Time) error {
	if to == m.Host {
		switch {
		case !m.proxyHealthFor(vip).Ready:
			return fmt.Errorf("its proxy is not ready: %s", m.proxyHealth.Reason)
		case m.drainedByAdmin:
			return fmt.Errorf("it is draining: undrain it first")
		}
		// Ignore the obstacle if the administrator has released the VIP here, because a release counts as an obstacle, and the move will
		// undo it.
		if why := m.obstacle(vip, now); why != "" && !vip.releasedByAdmin {
			return fmt.Errorf("%s", why)
		}
		return nil
	}
	peer := m.members[to]
	if peer == nil {
		return fmt.Errorf("no host of that name is known: write one of %q", append(slices.Sorted(maps.Keys(m.members)), m.Host))
	}
	peerEntry := peer.lastMessage.entryFor(vip.id)
	switch {
	case !peer.alive:
		return fmt.Errorf("it sends no heartbeats: %s", peer.downReason)
	case peerEntry == nil:
		return fmt.Errorf("it does not have this VIP in its configuration")
	case peer.lastMessage.Draining || peer.lastMessage.Leaving:
		return fmt.Errorf("it is draining or stopping")
	case !peer.readyFor(peerEntry):
		return fmt.Errorf("its proxy is not ready")
	}
	// Whether the host reports that it could own the VIP (peerEntry.CanServe) is deliberately not checked. The flag is false if the host has
	// released the VIP, but the move request will undo the release.
	return nil
}

func (m *machine) release(vipName string) error {
	vip, err := m.findVIP(vipName)
	if err != nil {
		return err
	}
	vip.releasedByAdmin = true
	return nil
}

// handleMoveRequest carries out a move that the administrator has ordered on another host, requester. Every member gets the request, but
// only the destination and the owner act on it.
func (m *machine) handleMoveRequest(now time.Time, requester *member, r moveRequest) {
	for _, vip := range m.vipStates {
		if vip.id != r.VIP {
			continue
		}
		// If this host is the destination, it only has to be a candidate. The owner starts the handover.
		if hostID(m.Host) == r.To {
			vip.releasedByAdmin = false
			continue
		}
		for _, destination := range m.members {
			if destination.id != r.To || vip.state != Active {
				continue
			}
			m.Log.Info("a move is asked for", "vip", vip.Name, "to", destination.host, "by", requester.host)
			if err := m.checkMoveTarget(vip, destination.host, now); err != nil {
				m.Log.Warn("the move cannot be done", "vip", vip.Name, "to", destination.host, "err", err)
				continue
			}
			vip.handover.requestMove(destination.host, now)
		}
	}
}
