package upstream

import (
	"cmp"
	"slices"

	"headgate/gateway/model"
)

func (u *upstreamBuild) addPeer(p model.Peer) { u.peers = append(u.peers, p) }

func comparePeers(a, b model.Peer) int { return a.Address.Compare(b.Address) }

// distinctPeers returns a sorted list that has each address once; it drains only if every mention of it does.
func (u *upstreamBuild) distinctPeers() []model.Peer {
	slices.SortStableFunc(u.peers, comparePeers)
	peers := make([]model.Peer, 0, len(u.peers))
	for _, p := range u.peers {
		switch last := len(peers) - 1; {
		case last < 0 || peers[last].Address != p.Address:
			peers = append(peers, p)
		case peers[last].Draining:
			peers[last] = p
		}
	}
	return peers
}

// mostInReserve bounds the peers beside the address of a Service, which mostly is there so that these need not be known.
const mostInReserve = 1000

func (u *upstreamBuild) sortedPeers() []model.Peer {
	peers := u.distinctPeers()
	if u.reserve && len(peers) > mostInReserve {
		slices.SortFunc(peers, func(a, b model.Peer) int { return cmp.Or(cmp.Compare(rank(a), rank(b)), comparePeers(a, b)) })
		peers = peers[:mostInReserve:mostInReserve]
		slices.SortFunc(peers, comparePeers)
	}
	return peers
}
