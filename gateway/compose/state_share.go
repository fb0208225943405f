package compose

import (
	"fmt"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/fairshare"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// rooms are how much there is of what namespaces share.
type rooms struct {
	hostRoom    int64 // bytes of the routes of one host
	stateRoom   int64 // bytes of all that objects ask for
	peerRoom    int64 // peers of all upstreams
	slowRoom    int64 // regular expressions of one host that are run one by one
	profileRoom int64 // profiles in nginx.conf
}

const (
	// leastStateRoom is fifteen times what 10,000 hosts with 50,000 routes are counted as.
	leastStateRoom = 512 << 20
	// stateGrowth is how many times the configured memory the state may take, where that is more.
	stateGrowth = 16
)

func roomsFor(stateMemory int64) rooms {
	return rooms{hostRoom: luastate.HostRoom, stateRoom: max(leastStateRoom, stateGrowth*stateMemory), peerRoom: maxPeers, slowRoom: maxSlowRegexes, profileRoom: maxProfilesOfAll}
}

// stateSize is what an object takes of the proxy's memory when it is served, and when its paths answer 503. Both are bounds that depend on nothing but
// the object: what others do, or what it gets in the end, does not change what it asks for.
type stateSize struct{ served, closed int64 }

// hostBytes is what the records of a host without routes take, as nginx lays them out.
const hostBytes = 1024

func sizeOf(v *version) stateSize {
	var size stateSize
	if v == nil {
		return size
	}
	if v.hasRules() {
		return sizeOfRules(v)
	}
	seen := map[model.BackendTLSID]bool{}
	for i := range v.Hosts {
		host := hostSize(v, &v.Hosts[i])
		filters, tls := deliveryBytes(v.Hosts[i].Paths, seen)
		size.served += filters + tls
		size.served += host.served
		size.closed += host.closed
		for _, alias := range v.Hosts[i].Aliases {
			if alias.Redirect {
				size.served += 2 * hostBytes
			} else {
				size.served += host.served + aliasAllowance
			}
		}
	}
	return size
}

// sizeOfRules counts the rules for each of their hosts, because each worker builds them for each.
func sizeOfRules(v *version) (size stateSize) {
	seen := map[model.BackendTLSID]bool{}
	for _, list := range ruleLists(v.Hosts) {
		host, hosts := hostSize(v, &claim.Host{Paths: list.paths}), int64(len(list.hosts))
		filters, tls := deliveryBytes(list.paths, seen)
		size.served += hosts*(host.served+filters) + tls
		size.closed += hosts * host.closed
	}
	return size
}

// hostSize is what an object takes for one host, without its aliases.
func hostSize(v *version, host *claim.Host) stateSize {
	const perRoute, closed = 512, 256
	size := stateSize{hostBytes, hostBytes}
	if host.Fallback != nil {
		size.served += int64(host.Fallback.Filters.Bytes)
	}
	if v.Rest != nil && answeringFilters(v.Rest.List) != nil {
		size.served += int64(v.Rest.Bytes)
	}
	if v.Root != nil {
		size.served += int64(perRoute + v.Root.Filters.Bytes)
	}
	for i := range host.Paths {
		p := &host.Paths[i]
		// The path may stand there in quotes and again as the path of a cookie.
		size.served += int64(perRoute + 4*len(p.Value) + 2*len(p.Filters.Rewrite.Text) + p.Filters.Bytes)
		size.closed += int64(closed + 2*len(p.Value))
		conditions := int64(4*len(p.When.String()) + p.Yields.Size())
		size.served, size.closed = size.served+conditions, size.closed+conditions
	}
	return size
}

// stateShares are what all objects ask for.
type stateShares struct {
	stateSum int64
	short    int  // objects that do not get it
	moved    bool // since shares were given
}

// count replaces what an object asks for.
func (in *inputs) count(e *entry, size stateSize) {
	if size == e.state {
		return
	}
	in.stateSum += size.served - e.state.served
	in.moved = true
	e.state = size
}

const noRoomInState = "the memory of the proxy has no room for it"

// keepShare closes an entry again that has been settled again.
func (e *entry) keepShare() {
	if e.share == fairshare.Closed && e.closed == "" {
		e.closed = noRoomInState
	}
}

// shareState has all objects fit into the memory of the proxy, which would else take no change any more, whoever makes it. Of a namespace that
// asks for more than a fair share, the paths of the youngest objects answer 503.
func (b *Builder) shareState() {
	in := &b.inputs
	if !in.moved || in.stateSum <= fairshare.Most(b.stateRoom) && in.short == 0 {
		return
	}
	in.moved = false
	entries := make([]*entry, 0, len(in.entries))
	for _, e := range in.entries {
		if e.state.served > 0 {
			entries = append(entries, e)
		}
	}
	slices.SortFunc(entries, compareAge)
	items := make([]fairshare.Item, len(entries))
	for n, e := range entries {
		items[n] = fairshare.Item{Owner: e.parsed.Meta.Namespace, Size: e.state.served, Closed: e.state.closed}
	}
	verdicts := fairshare.Divide(items, b.stateRoom)
	in.short = 0
	for n, e := range entries {
		share := fairshare.Served
		if verdicts != nil {
			share = verdicts[n]
		}
		if share != fairshare.Served {
			in.short++
		}
		b.giveShare(e, share)
	}
}

func (b *Builder) giveShare(e *entry, share fairshare.Verdict) {
	if share == e.share {
		return
	}
	b.inputs.unlink(e)
	e.share = share
	if e.closed == noRoomInState {
		e.closed = ""
	}
	e.keepShare()
	b.inputs.link(e)
	var problems []problem.Problem
	if share != fairshare.Served {
		problems = []problem.Problem{e.parsed.Problem(e.parsed.Object.RulesField(), problem.TooManyPaths, fmt.Sprintf(
			"the %s of namespace %s need more memory of the proxy than its share: write fewer hosts and paths, or have the administrator raise "+
				"proxy.stateMemory; the oldest are served, and the paths of this one answer 503", e.parsed.Object.Plural(), e.parsed.Meta.Namespace))}
	}
	b.notes.set("state", e.parsed.Key().String(), problems)
}
