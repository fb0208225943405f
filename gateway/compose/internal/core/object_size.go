package core

import (
	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/filter/redirect"
	"headgate/gateway/filter/snippet"
	"headgate/gateway/model"
)

// stateSize is the proxy memory, in bytes, that an object needs when it is served, and when it is closed and its paths only return
// 503. Both are upper bounds that depend on the object alone, so other objects and quota decisions cannot change them.
type stateSize struct{ Served, Closed int64 }

// EmptyHostBytes is the memory that a host without routes uses in nginx.
const EmptyHostBytes = 1024

// SizeOf estimates how much of the proxy's memory one version of an Ingress or route takes. v may be nil.
func SizeOf(v *versions.Version) stateSize {
	var size stateSize
	if v == nil {
		return size
	}
	if v.IsHTTPOrGRPCRoute() { // an HTTPRoute or GRPCRoute
		return sizeOfRules(v)
	}
	seen := map[model.BackendTLSID]bool{}
	for i := range v.Hosts {
		host := HostSize(v, &v.Hosts[i])
		// Add the settings for connections to the backends, which only a served object needs.
		filters, tls := deliveryBytes(v.Hosts[i].Paths, seen)
		size.Served += filters + tls
		size.Served += host.Served
		size.Closed += host.Closed
		for _, alias := range v.Hosts[i].Aliases {
			// An alias is a further name for the host. It either redirects, which needs only a tiny host, or copies the whole host.
			if alias.Redirect {
				size.Served += 2 * EmptyHostBytes
			} else {
				size.Served += host.Served + AliasAllowance
			}
		}
	}
	return size
}

// sizeOfRules estimates a Gateway API route. Its rules count once per host, because nginx workers build them separately for each host.
func sizeOfRules(v *versions.Version) (size stateSize) {
	seen := map[model.BackendTLSID]bool{}
	// Hosts that have the same rules share one list, so each list is measured once.
	for _, list := range versions.RuleLists(v.Hosts) {
		host := HostSize(v, &claim.Host{Paths: list.Paths})
		hosts := int64(len(list.Hosts))
		filters, tls := deliveryBytes(list.Paths, seen)
		size.Served += hosts*(host.Served+filters) + tls
		size.Closed += hosts * host.Closed
	}
	return size
}

// HostSize estimates the memory that an object needs for one host, without aliases.
func HostSize(v *versions.Version, host *claim.Host) stateSize {
	const perRoute, perClosedRoute = 512, 256
	size := stateSize{Served: EmptyHostBytes, Closed: EmptyHostBytes}
	if host.Fallback != nil { // the default backend
		size.Served += int64(host.Fallback.Filters.Bytes)
	}
	// The filters for requests that match no path count only if one of them can respond without a backend.
	if v.UnmatchedFilters != nil && RespondingFilters(v.UnmatchedFilters.List) != nil {
		size.Served += int64(v.UnmatchedFilters.Bytes)
	}
	if v.Root != nil { // the redirect of the app-root annotation
		size.Served += int64(perRoute + v.Root.Filters.Bytes)
	}
	for i := range host.Paths {
		p := &host.Paths[i]
		// Escaping can double the length of a string, and the path may be stored a second time as a cookie path. Hence the factor 4.
		size.Served += int64(perRoute + 4*len(p.Value) + 2*len(p.Filters.Rewrite.Text) + p.Filters.Bytes)
		size.Closed += int64(perClosedRoute + 2*len(p.Value))
		// A route needs its match conditions (such as headers) and the prefixes that it leaves to other namespaces even while it is closed.
		conditions := int64(4*len(p.When.String()) + p.DelegatedPrefixes.Size())
		size.Served += conditions
		size.Closed += conditions
	}
	return size
}

// stateShares tracks the memory demand of all objects. It is embedded in Inputs.
type stateShares struct {
	TotalSize   int64
	OverQuota   int  // the number of objects that exceed their quota
	SizeChanged bool // set if a size has changed since the quotas were computed
}

// CountSize sets the memory demand of an object, and updates the total.
func (in *Inputs) CountSize(e *Entry, size stateSize) {
	if size == e.Size {
		return
	}
	in.TotalSize += size.Served - e.Size.Served
	in.SizeChanged = true
	e.Size = size
}

// OverMemoryQuota is the reason for closing an object whose namespace exceeds its share of the proxy's memory.
const OverMemoryQuota = "the memory of the proxy has no room for it"

// deliveryBytes estimates the memory for the backend connection settings (model.Delivery) of the paths. TLS settings are shared, so
// they count only if they are not in seen yet.
func deliveryBytes(paths []claim.Path, seen map[model.BackendTLSID]bool) (filters, tls int64) {
	// The fixed bytes of the filter that carries the settings, and of the server names in one set of TLS settings.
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
		for _, callee := range p.Filters.Callees { // the backends that filters call, such as an authentication server
			count(callee.Settings.Delivery)
		}
	}
	return filters, tls
}

// RespondingFilters returns the filters that can respond without a backend: redirects, and snippet rules such as "return".
func RespondingFilters(list []model.Filter) (filters []model.Filter) {
	if f, found := model.FilterOf[redirect.Filter](list); found {
		filters = append(filters, f)
	}
	// Include the snippet if it responds to some requests itself or rewrites their path. Adapt the copy to a route that matches every
	// path and has no backend.
	if f, _ := model.FilterOf[snippet.Filter](list); f.AffectsRouting {
		f.Path = "/"
		f.PathType = model.PathPrefix
		f.NoBackend = true
		filters = append(filters, f)
	}
	return filters
}

// AliasAllowance limits the memory for the paths of other Ingresses, which an alias copies along with its host. It has room
// for about a hundred paths, and counts towards the size of the Ingress that requests the alias.
const AliasAllowance = 64 << 10
