package core

import (
	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/filter/redirect"
	"headgate/gateway/filter/snippet"
	"headgate/gateway/model"
)

// stateSize is what an object takes of the proxy's memory when it is served, and when its paths return 503. Both are bounds that
// depend on nothing but the object: what others do, or what it gets in the end, does not change what it asks for.
type stateSize struct{ Served, Closed int64 }

// EmptyHostBytes is what the records of a host without routes take, as nginx lays them out.
const EmptyHostBytes = 1024

// SizeOf estimates how much of the proxy's memory a version takes. The version may be nil.
func SizeOf(v *versions.Version) stateSize {
	var size stateSize
	if v == nil {
		return size
	}
	if v.HasRules() {
		return sizeOfRules(v)
	}
	seen := map[model.BackendTLSID]bool{}
	for i := range v.Hosts {
		host := HostSize(v, &v.Hosts[i])
		filters, tls := deliveryBytes(v.Hosts[i].Paths, seen)
		size.Served += filters + tls
		size.Served += host.Served
		size.Closed += host.Closed
		for _, alias := range v.Hosts[i].Aliases {
			if alias.Redirect {
				size.Served += 2 * EmptyHostBytes
			} else {
				size.Served += host.Served + AliasAllowance
			}
		}
	}
	return size
}

// sizeOfRules counts the rules for each of their hosts, because each worker builds them for each.
func sizeOfRules(v *versions.Version) (size stateSize) {
	seen := map[model.BackendTLSID]bool{}
	for _, list := range versions.RuleLists(v.Hosts) {
		host := HostSize(v, &claim.Host{Paths: list.Paths})
		hosts := int64(len(list.Hosts))
		filters, tls := deliveryBytes(list.Paths, seen)
		size.Served += hosts*(host.Served+filters) + tls
		size.Closed += hosts * host.Closed
	}
	return size
}

// HostSize is what an object takes for one host, without its aliases.
func HostSize(v *versions.Version, host *claim.Host) stateSize {
	const perRoute, closed = 512, 256
	size := stateSize{EmptyHostBytes, EmptyHostBytes}
	if host.Fallback != nil {
		size.Served += int64(host.Fallback.Filters.Bytes)
	}
	if v.Rest != nil && AnsweringFilters(v.Rest.List) != nil {
		size.Served += int64(v.Rest.Bytes)
	}
	if v.Root != nil {
		size.Served += int64(perRoute + v.Root.Filters.Bytes)
	}
	for i := range host.Paths {
		p := &host.Paths[i]
		// The path may stand there in quotes and again as the path of a cookie.
		size.Served += int64(perRoute + 4*len(p.Value) + 2*len(p.Filters.Rewrite.Text) + p.Filters.Bytes)
		size.Closed += int64(closed + 2*len(p.Value))
		conditions := int64(4*len(p.When.String()) + p.Yields.Size())
		size.Served = size.Served + conditions
		size.Closed = size.Closed + conditions
	}
	return size
}

// stateShares are what all objects ask for.
type stateShares struct {
	TotalSize   int64
	OverQuota   int  // objects that do not get it
	SizeChanged bool // since shares were given
}

// CountSize replaces what an object asks for.
func (in *Inputs) CountSize(e *Entry, size stateSize) {
	if size == e.Size {
		return
	}
	in.TotalSize += size.Served - e.Size.Served
	in.SizeChanged = true
	e.Size = size
}

// NoRoomInState is why an object is closed whose namespace exceeds its share of the proxy's memory.
const NoRoomInState = "the memory of the proxy has no room for it"

// deliveryBytes bounds what the Delivery filters of some paths take of the proxy's memory, and those of their TLS settings that are not
// in seen yet.
func deliveryBytes(paths []claim.Path, seen map[model.BackendTLSID]bool) (filters, tls int64) {
	const perFilter, perNames = 1024, 2048
	count := func(d *model.Delivery) {
		if d == nil {
			return
		}
		filters += perFilter
		if t := d.TLS; t != nil && !seen[t.ID] {
			seen[t.ID] = true
			tls += int64(perNames + len(t.CA) + len(t.Certificate) + len(t.Key))
		}
	}
	for i := range paths {
		p := &paths[i]
		count(p.Settings.Delivery)
		for _, to := range p.Filters.Callees {
			count(to.Settings.Delivery)
		}
	}
	return filters, tls
}

// AnsweringFilters are those that can answer without a backend.
func AnsweringFilters(list []model.Filter) (filters []model.Filter) {
	if f, found := model.FilterOf[redirect.Filter](list); found {
		filters = append(filters, f)
	}
	if f, _ := model.FilterOf[snippet.Filter](list); f.Routes {
		f.Path = "/"
		f.PathType = model.PathPrefix
		f.NoBackend = true
		filters = append(filters, f)
	}
	return filters
}

// AliasAllowance is how much of the proxy's memory an alias may take for the paths that other objects have on its host: about a hundred.
// The object that asks for the alias is charged for it.
const AliasAllowance = 64 << 10
