package routing

import (
	"cmp"
	"maps"
	"slices"

	"headgate/gateway/filter/call"
	"headgate/gateway/filter/delivery"
	"headgate/gateway/model"
)

// profileCounts counts the hosts that use each profile. A profile is a combination of proxy settings with its own location in
// nginx.conf, so adding one needs a reload. Counting avoids a scan of all routes, which takes milliseconds with 50,000.
// For example, all routes that send gRPC with otherwise default settings share one profile.
type profileCounts struct {
	users map[model.Profile]*profileUsers
	list  []model.Profile // the cached result of sorted, or nil if it is stale

	// The profiles in these two lists count as used even if no route has them.
	preloaded   []model.Profile // set while there is a Gateway; see preloadedProfiles
	forTLSCalls []model.Profile // set while filters send their own requests over TLS, for example to an authentication server
}

type profileUsers struct {
	name      string
	hostCount int
}

func newProfileCounts() profileCounts { return profileCounts{users: map[model.Profile]*profileUsers{}} }

func (c *profileCounts) use(profiles []model.Profile) {
	for _, p := range profiles {
		if c.users[p] == nil {
			c.users[p] = &profileUsers{name: p.Name()}
			c.list = nil
		}
		c.users[p].hostCount++
	}
}

func (c *profileCounts) release(profiles []model.Profile) {
	for _, p := range profiles {
		c.users[p].hostCount--
		if c.users[p].hostCount == 0 {
			delete(c.users, p)
			c.list = nil
		}
	}
}

// sorted returns the profiles in use, sorted by name. The slice is never nil, and is never modified afterwards.
func (c *profileCounts) sorted() []model.Profile {
	if c.list == nil {
		c.list = slices.AppendSeq(make([]model.Profile, 0, len(c.users)), maps.Keys(c.users))
		slices.SortFunc(c.list, func(a, b model.Profile) int { return cmp.Compare(c.users[a].name, c.users[b].name) })
	}
	return c.list
}

// grpcBodyBufferKiB fits all data that an HTTP/2 client may send before nginx reads it. A gRPC call can be mirrored only from memory.
const grpcBodyBufferKiB = 65

// ForFilters returns the variant of a profile that can run any Gateway API filter.
func ForFilters(p model.Profile) model.Profile {
	p.RunsFilters = true        // the Lua phases that run filters
	p.Filters = true            // the nginx directives that Gateway API filters need
	p.Tuning.Headers = true     // the nginx directives that header edits need
	if p.StreamsRequestBody() { // The request body is not buffered.
		p.BodyBuffer = max(p.BodyBuffer, grpcBodyBufferKiB)
	}
	return p
}

// preloadedProfiles returns the profiles that stay in nginx.conf while there is a Gateway, so that adding a route or filter needs no
// reload.
func (st *Stage) preloadedProfiles() []model.Profile {
	// Derive two variants of the default profile of HTTPRoutes: one for cleartext HTTP/2 backends, which nginx reaches with its gRPC
	// module, and one that buffers the request body.
	h2c := st.httpRouteProfile()
	h2c.Protocol = model.ProtocolGRPC
	h2c.RequestUnbuffered = false
	buffered := st.httpRouteProfile()
	buffered.RequestUnbuffered = false
	buffered.BodyMinutes = st.DefaultProfile.BodyMinutes // client_body_timeout, which is only raised for streamed bodies
	// Redirects use the default profile, and rules that need the whole request body use the buffered one. The "supervised" variants of a
	// profile are for rules with deadlines or retries.
	all := []model.Profile{ForFilters(st.DefaultProfile), ForFilters(buffered)}
	all = append(all, supervisedProfiles(ForFilters(buffered))...)
	// Each protocol needs its plain profile, the variant for filters, and the supervised variants.
	for _, p := range []model.Profile{st.httpRouteProfile(), h2c, st.grpcProfile()} {
		all = append(all, supervisedProfiles(ForFilters(p))...)
		all = append(all, ForFilters(p))
		if p != st.DefaultProfile {
			all = append(all, p)
		}
	}
	return append(all, call.Profiles()...) // the profiles for the requests that filters send themselves
}

// modelProfiles returns the profiles of all routes, and the preloaded ones.
func (st *Stage) modelProfiles(gateways *model.Gateways) []model.Profile {
	counts := &st.profiles
	hasGateways := gateways != nil
	switch {
	case hasGateways && counts.preloaded == nil:
		counts.preloaded = st.preloadedProfiles()
		counts.use(counts.preloaded)
	case !hasGateways:
		counts.release(counts.preloaded)
		counts.preloaded = nil
	}
	// Policies can call servers over TLS even if there is no Gateway. Their TLS settings then appear among the shared values,
	// which are the objects that are sent to the proxy once for all routes.
	hasTLSCalls := len(model.SharedWithPrefix(delivery.TLSPrefix, st.sharedValues.Sorted())) > 0
	if hasTLSCalls && st.profiles.forTLSCalls == nil {
		st.profiles.forTLSCalls = []model.Profile{call.VerifiedProfile()}
		st.profiles.use(st.profiles.forTLSCalls)
	} else if !hasTLSCalls {
		st.profiles.release(st.profiles.forTLSCalls)
		st.profiles.forTLSCalls = nil
	}
	return st.profiles.sorted()
}
