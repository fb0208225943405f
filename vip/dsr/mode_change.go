package dsr

import (
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/forward"
	"headgate/gateway/model"
)

// nodeDelay is how long the nodes may take to follow a new ipMode in the Service's status. kube-proxy usually needs about a second.
const nodeDelay = 5 * time.Second

// modeChange tracks the time in which this host has read a new ipMode, but a node may still act on the old one. Only NAT from the host's
// own address works in both modes. A node that gets a SYN by DSR too early tracks it without NAT, so that its repetitions fail too.
//
// A host that starts while DSR is on does not wait, because it may get the packets of open connections at once.
type modeChange struct {
	nodesLackAddress bool      // DSR is requested, and this process has seen the ipMode Proxy
	wasDraining      bool      // DSR is off, and the ipMode was still VIP
	until            time.Time // zero once the nodes have followed
}

func (m *modeChange) isUnderWay() bool { return !m.until.IsZero() }

func (m *modeChange) isOverdue(now time.Time) bool { return m.isUnderWay() && !now.Before(m.until) }

func (m *modeChange) observe(s *forward.Service, now time.Time) {
	isOn, isDraining := s.Direct != nil && s.Direct.On, s.Masquerade
	if !isOn {
		m.nodesLackAddress = s.Direct != nil && !isDraining
		if m.wasDraining && !isDraining {
			m.until = now.Add(nodeDelay)
		}
	}
	m.wasDraining = isDraining
}

func (m *modeChange) noteStart(now time.Time) {
	if m.nodesLackAddress {
		m.nodesLackAddress, m.until = false, now.Add(nodeDelay)
	}
}

// The caller must hold the lock.
func (manager *Manager) anyModeChangeIsOverdue(now time.Time) bool {
	for _, p := range manager.ports {
		if p.modeChange.isOverdue(now) {
			return true
		}
	}
	return false
}

// The caller must hold the lock.
func (manager *Manager) notePassedPortCheck(address netip.AddrPort) {
	if p := manager.ports[forward.Key{Address: address, Transport: model.TCP}]; p != nil && p.modeChange.isUnderWay() {
		manager.kernelNeedsUpdate = true
		manager.Wake()
	}
}

// haveAllAnswered reports whether there are nodes, and each has passed a port check on the address.
func (results probeResults) haveAllAnswered(nodes []forward.Peer, address netip.Addr) bool {
	isUntested := func(n forward.Peer) bool {
		return !results.knownAbsent[fault{Node: n.Address.Addr(), Address: address}]
	}
	return len(nodes) > 0 && !slices.ContainsFunc(nodes, isUntested)
}
