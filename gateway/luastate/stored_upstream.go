package luastate

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/model"
)

// StoredUpstream is an upstream (a Service port) from the state that the daemon saves on disk. After a restart, the daemon has no model
// until it has read the cluster. This type lets it remove endpoints (peers) from the saved upstreams in the meantime.
type StoredUpstream struct {
	// Upstream is incomplete. Only ID, Outside, Clusters, Peers and Pods are set.
	*model.Upstream
	object *Object // the saved object, unchanged
	fields fields  // that object's raw JSON values by field name; read[T] decodes one, or returns the zero value if it is missing
}

// ReadUpstreams decodes all upstreams of a saved state. The state stores its objects by content hash. The map gives the hash for each
// object's key, such as "upstream/shop/web/80", and loadBody returns the JSON for a hash.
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
			err = json.Unmarshal(text, &u.fields)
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

// readPeers fills in the embedded Upstream from the JSON fields. "weights" is parallel to the ready peers, and "pods" is parallel to
// the ready peers followed by the draining peers.
func (u StoredUpstream) readPeers() {
	var clusterIndexByPeer map[string]uint8
	u.Clusters, clusterIndexByPeer = readClusters(u.fields)
	u.Outside = read[bool](u.fields, fieldOutside) // some peers may not be pods
	u.Pods = map[netip.AddrPort]netip.AddrPort{}   // for a peer that is a NodePort: the only pod behind it
	ready := read[[]netip.AddrPort](u.fields, fieldPeers)
	down := read[[]netip.AddrPort](u.fields, fieldDown)
	weights := read[[]uint16](u.fields, fieldWeights)
	pods := read[[]netip.AddrPort](u.fields, fieldPods)
	draining := read[[]netip.AddrPort](u.fields, fieldDraining)
	for i, address := range slices.Concat(ready, draining) {
		// elementAt returns the zero value past the end of a list, so a peer without a stored weight gets the weight 1.
		u.Peers = append(u.Peers, model.Peer{
			Address: address, Weight: max(1, elementAt(weights, i)), Cluster: clusterIndexByPeer[formatPeer(address)],
			Draining: i >= len(ready), Down: slices.Contains(down, address),
		})
		if pod := elementAt(pods, i); pod.IsValid() {
			u.Pods[address] = pod
		}
	}
}

// WithPeers encodes the upstream again with a subset of its peers. All other stored settings are preserved.
func (u StoredUpstream) WithPeers(peers []model.Peer) *Object {
	if len(peers) == len(u.Peers) { // no peer was removed
		return u.object
	}
	smaller := *u.Upstream
	smaller.Peers = peers
	// The model has only a part of the stored settings, so its encoding cannot replace the stored JSON. Encode it only to get the new lists of
	// peers. The JSON calls below cannot fail, because they only handle valid JSON.
	var newFields fields
	_ = json.Unmarshal(encodeUpstream(&smaller), &newFields)
	// Keep the stored field "clusters", and replace only its field "shares", which lists the peers of each cluster.
	if clusters := read[fields](u.fields, fieldClusters); clusters != nil {
		clusters[fieldShares] = read[fields](newFields, fieldClusters)[fieldShares]
		newFields[fieldClusters], _ = json.Marshal(clusters)
	}
	// Lay the new fields over the stored fields. The encoder omits empty lists, so delete the old lists first, or they would survive.
	merged := maps.Clone(u.fields)
	for _, name := range []string{fieldWeights, fieldDraining, fieldDown, fieldPods} {
		delete(merged, name)
	}
	maps.Copy(merged, newFields)
	body, _ := json.Marshal(merged)
	return newObject(u.object.Key, body)
}
