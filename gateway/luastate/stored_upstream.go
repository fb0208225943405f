package luastate

import (
	"fmt"
	"net/netip"
	"strings"

	"headgate/gateway/model"
)

// StoredUpstream is an upstream from the state that the daemon saves on disk. After a restart, the daemon has no model until it has read
// the cluster. This type lets it remove endpoints (peers) from the saved upstreams in the meantime.
type StoredUpstream struct {
	// Upstream is incomplete. Only ID, Outside, Clusters, Peers and Pods are set.
	*model.Upstream
	object *Object
	body   upstream
}

// ReadUpstreams decodes all upstreams of a saved state.
func ReadUpstreams(hashesByKey map[string]string, loadBody func(hash string) ([]byte, error)) ([]StoredUpstream, error) {
	var upstreams []StoredUpstream
	for objectKey, hash := range hashesByKey {
		id, isUpstream := strings.CutPrefix(objectKey, "upstream/")
		if !isUpstream {
			continue
		}
		u := StoredUpstream{Upstream: &model.Upstream{ID: model.UpstreamID(id)}}
		text, err := loadBody(hash)
		if err == nil {
			err = decodeInto(&u.body, text)
		}
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", objectKey, err)
		}
		u.object = newObject(objectKey, text)
		u.readPeers()
		upstreams = append(upstreams, u)
	}
	return upstreams, nil
}

func (u StoredUpstream) readPeers() {
	u.Peers, u.Clusters, u.Outside = u.body.peers(), u.body.Clusters.toModel(), u.body.Outside
	u.Pods = map[netip.AddrPort]netip.AddrPort{}
	if u.body.Pods == nil {
		return
	}
	for i, p := range u.Peers {
		if pod, err := netip.ParseAddrPort(elementAt(*u.body.Pods, i)); err == nil {
			u.Pods[p.Address] = pod
		}
	}
}

// WithPeers takes a subset of the stored peers.
func (u StoredUpstream) WithPeers(peers []model.Peer) *Object {
	if len(peers) == len(u.Peers) {
		return u.object
	}
	smaller := u.body
	smaller.peerLists = newPeerLists(peers, u.Pods)
	smaller.Clusters = smaller.Clusters.withPeers(peers)
	return newObject(u.object.Key, encodeBody(&smaller))
}

// WithEndpointsFrom returns the upstream with its stored settings, and the endpoints that m has for it. It returns nil if m has none that
// fit.
func (u StoredUpstream) WithEndpointsFrom(m *model.Model) *Object {
	current := m.UpstreamNamed(u.ID)
	if current.ID == "" { // A variant with other balancing settings has the same endpoints as the plain upstream.
		current = m.UpstreamNamed(u.ID.Plain())
	}
	isUnresolved := u.body.Outside && len(current.Peers) == 0
	if current.ID == "" || isUnresolved || current.Reserve != u.body.Reserve || current.Outside != u.body.Outside {
		return nil
	}
	refreshed := u.body
	refreshed.peerLists = newPeerLists(current.Peers, current.Pods)
	refreshed.Clusters = newClusters(current.Clusters).withPeers(current.Peers)
	refreshed.Reconnect = inMilliseconds(current.Reconnect)
	return newObject(u.object.Key, encodeBody(&refreshed))
}
