package quarantine

import (
	"net/netip"

	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
)

// served returns the upstreams of the last build, or those of the state log before the first build.
func (g *Guard) served() servedView {
	var view servedView
	_, view.home = g.daemon.Clusters()
	built := g.built.Load()
	view.stored = built == nil
	if built != nil {
		view.upstreams = built.Model.Upstreams.Slice()
		view.backends = built.Backends.Slice()
	} else {
		for _, u := range g.storedUpstreams() {
			view.upstreams = append(view.upstreams, u.Upstream)
		}
	}
	view.objects = g.host.Loop().Objects
	if view.objects == nil {
		view.objects = g.host.NewestObjects() // it has the applied Services even without a cluster
	}
	return view.withoutUnaffected()
}

func (g *Guard) storedUpstreams() []luastate.StoredUpstream {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.stored == nil && g.built.Load() == nil {
		var err error
		if g.stored, err = g.daemon.StoredUpstreams(); err != nil {
			g.log.Warn("the stored endpoints cannot be checked", "err", err)
		}
	}
	return g.stored
}

// removeFromBuild takes the quarantined peers out of a model. nginx, the kernel and the stream process all get their peers from it.
func (g *Guard) removeFromBuild(r *compose.Result) *compose.Result {
	if g.built.Swap(r) == nil {
		g.mu.Lock()
		g.stored = nil
		g.mu.Unlock()
	}
	inForce := g.inForce.Load()
	quarantined := *inForce
	if len(quarantined) == 0 {
		g.removed.Store(inForce)
		return r
	}
	next := *r
	next.Model = new(*r.Model)
	view := g.served()
	g.removed.Store(new(view.wouldServe(quarantined)))
	for _, u := range view.upstreams {
		if peers := view.remainingPeers(u, quarantined); len(peers) < len(u.Peers) {
			smaller := *u
			smaller.Peers = peers
			next.Model.Upstreams = next.Model.Upstreams.With(&smaller)
		}
	}
	return &next
}

// CorrectStored does the work of removeFromBuild for a daemon that serves the state from before its start. It returns the upstreams
// for nginx by their pointers, and the addresses that TCP and UDP services must not use. Both are nil if nothing was ever quarantined.
func (g *Guard) CorrectStored() (upstreams map[string]*luastate.Object, excluded map[netip.AddrPort]bool) {
	const initialVersion = 1
	if g.Version() == initialVersion {
		return nil, nil
	}
	quarantined := *g.inForce.Load()
	view := g.served()
	remaining := map[model.UpstreamID][]model.Peer{}
	for _, u := range view.upstreams {
		remaining[u.ID] = view.remainingPeers(u, quarantined)
	}
	upstreams = map[string]*luastate.Object{}
	for _, u := range g.storedUpstreams() {
		if peers, ofCluster := remaining[u.ID]; ofCluster {
			object := u.WithPeers(peers)
			upstreams[object.Pointer] = object
		}
	}
	excluded = map[netip.AddrPort]bool{}
	for _, e := range quarantined {
		excluded[e.Address] = true
	}
	return upstreams, excluded
}
