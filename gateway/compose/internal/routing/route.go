package routing

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/foreign"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

const onlyBackendShare = 1

// ClaimedPath is one path of one object, from which a route is made.
type ClaimedPath struct {
	Entry   *core.Entry
	Version *versions.Version
	Path    *claim.Path
	Value   string // path of the route; without the slash at the end for a prefix
	// onStandby is set if the backend does not exist, and the Service from the default-backend annotation replaces it.
	onStandby bool
}

// Fields returns the path's location in its object, for use in problem reports.
func (c *ClaimedPath) Fields() claim.PathFields { return c.Version.Object.PathFields(c.Path.Position) }

// Route makes the route of one path. A path that cannot be served still gets a route, with the reason in Unavailable, so that its
// requests fail instead of falling through to another path.
func (h *Builder) Route(c *ClaimedPath, match model.Match, inline []model.Inline) *model.Route {
	r := &model.Route{
		Match:        match,
		Inline:       inline,
		Filters:      readyFilters(c.Path.Filters.List),
		Timeouts:     h.Options.Defaults.Timeouts,
		Retry:        h.Options.Defaults.Retry,
		MaxBodyBytes: h.Options.DefaultMaxBodyBytes,
		Profile:      h.DefaultProfile,
		Checks:       h.ChecksOfPath(c.Entry, c.Path),
		Policies:     c.Path.Filters.OfPolicies().Names,
		Withdrawn:    c.Path.Withdrawn,
		SkipsLogin:   c.Path.SkipsLogin(),
		Source: model.Source{
			Kind: c.Version.Kind, Namespace: c.Version.Meta.Namespace, Name: c.Version.Meta.Name,
			Service: c.Path.Backend.Service,
		},
	}
	if c.Path.Backend.Invalid == "" {
		r.Source.Port = c.Path.Backend.Port()
	}
	h.tune(r, c.Path.Settings)
	// Derived is true for Gateway API routes, and false for Ingresses.
	r.FixedTimeout = c.Version.Derived && h.hasCustomReadTimeout()
	if h.Options.Defaults.ExplicitBuffering && !c.Version.Derived && !r.Profile.Streams() {
		r.MustBuffer = true
	}
	closed := cmp.Or(c.Entry.Closed, h.WhyUnmatchable(c.Path))
	if r.Elsewhere() || answeredByPolicy(c.Path) {
		r.Unavailable = closed
		r.Profile = h.DefaultProfile // The route redirects or responds by itself, so it needs no backend.
		h.open(c, r)
		return r
	}
	ref, cookie, why := h.resolveOrStandby(c)
	if why != "" && closed == "" && h.answerWithoutBackend(c, r) {
		return r
	}
	share := h.backendShare(ref)
	if why == "" && !c.onStandby {
		r.Source.Port = share.port
	}
	r.Unavailable = cmp.Or(closed, why, h.ForeignGuard(c, ref.Service))
	if r.Unavailable == "" {
		r.Unavailable = cmp.Or(h.fastCGI(c, r), h.namePeerHost(c, r), h.setBackendTLS(c, r, ref))
	}
	if !h.open(c, r) {
		return r
	}
	r.Backends = share.backends
	h.UsedUpstreams = collection.AppendChanged(h.UsedUpstreams, ref)
	if cookie && !c.Path.Regex {
		r.CookiePath = CookiePath(c.Value)
	}
	return r
}

// finishRoute gives a route its filters, its nginx profile (proxy settings) and its IP allow-list. It reports whether the route is served.
func (h *Builder) open(c *ClaimedPath, r *model.Route) bool {
	if r.Unavailable == "" {
		r.Unavailable = h.addFilters(c, r)
	}
	if r.Unavailable == "" {
		r.Profile.BodyClass = h.bodyClass(r)
		r.Unavailable = h.requestProfile(c, r.Profile)
	}
	if r.Unavailable == "" {
		r.Unavailable = h.profileRejected(c, r.Profile)
	}
	if r.Unavailable != "" {
		// The route only returns an error, so keep its profile out of nginx.conf.
		r.Profile = h.DefaultProfile
		r.PeerHost = ""
		r.Filters = nil
		return false
	}
	r.Clients = h.OpenTo(c.Entry.Clients)
	return true
}

// BackendCache lets all routes of one build share their backends.
type BackendCache map[upstream.Ref]sharedBackend

// sharedBackend holds the values that all routes to one upstream share. With 50,000 routes, copies would cost several megabytes.
type sharedBackend struct {
	port     string
	backends []model.Backend
}

func (h *Builder) backendShare(ref upstream.Ref) sharedBackend {
	s, known := h.shares[ref]
	if !known {
		s = sharedBackend{strconv.Itoa(int(ref.Port)), []model.Backend{{Upstream: ref.ID(), Weight: onlyBackendShare}}}
		h.shares[ref] = s
	}
	return s
}

// resolveBackend returns the upstream of a path, and whether that upstream sets a sticky cookie for the path. If there is no upstream,
// it records a problem and returns the reason as its last result.
func (h *Builder) resolve(c *ClaimedPath) (upstream.Ref, bool, string) {
	ref := c.Path.Backend
	if ref.Invalid != "" {
		return upstream.Ref{}, false, ref.Invalid
	}
	key := snapshot.Key{Namespace: cmp.Or(ref.Namespace, c.Version.Meta.Namespace), Name: ref.Service}
	h.SeenServices = collection.AppendChanged(h.SeenServices, key)
	service := h.Inputs.Services[key]
	if service == nil {
		why := fmt.Sprintf("there is no Service %s", key)
		h.Problems = append(h.Problems, c.Version.Problem(c.Fields().Service, problem.BackendNotFound,
			why+"; the path returns 503; create the Service or write the name of one that exists").WaitsFor("Service", key))
		return upstream.Ref{}, false, why
	}
	port, why := upstream.FindPort(service, ref)
	if why != "" {
		h.Problems = append(h.Problems, c.Version.Problem(c.Fields().Port, problem.PortNotFound,
			why+"; the path returns 503"))
		return upstream.Ref{}, false, why
	}
	choice := h.ChooseBalancing(WithWrittenPort(c.Path.Settings.Balancing, ref, port), service)
	return upstream.Ref{Service: key, Port: port, Variant: choice.Variant}, choice.Cookie, ""
}

// profileRejected records a problem and returns a reason if nginx has rejected the route's profile. Otherwise it returns "".
func (h *Builder) profileRejected(c *ClaimedPath, p model.Profile) string {
	if len(h.Rejected) == 0 {
		return ""
	}
	why, rejected := h.Rejected[h.Options.ProfileName(p)]
	if !rejected {
		return ""
	}
	h.Problems = append(h.Problems, c.Version.Problem(c.Fields().Whole, problem.ConfigRejected, fmt.Sprintf(
		"nginx does not accept the settings of this path: %s; it answers 503; take back the last change of its annotations", why)))
	return "nginx does not accept the settings of the path"
}

// CheckForeignProtection returns a reason if an Ingress must not send requests to a Service, because the Service expects access
// control from another product. Otherwise it returns "". Gateway API routes were already checked when they were translated.
func (h *Builder) ForeignGuard(c *ClaimedPath, key snapshot.Key) string {
	service := h.Inputs.Services[key]
	if service == nil || len(service.Foreign) == 0 && service.Draft == nil || c.Version.Derived {
		return ""
	}
	mapper := foreign.Mapper{Mappings: h.Options.Mappings, Objects: h.Inputs.Foreign}
	// The attach stage has already added the replacement policies.
	findings, _ := mapper.Replace(foreign.OfService(service), foreign.Place{})
	if c.Entry.Parsed.IgnoresForeign || snapshot.IgnoresForeign(service.Annotations) {
		foreign.Accept(findings)
	}
	for _, f := range findings {
		// Skip a problem that the previous call has just recorded.
		if p := f.Problem(c.Version.Claim, c.Fields().Whole); !slices.Contains(h.Problems[max(0, len(h.Problems)-len(findings)):], p) {
			h.Problems = append(h.Problems, p)
		}
	}
	if f := foreign.Closing(findings, ""); f != nil {
		return f.Why()
	}
	return ""
}

// BytesOf returns the encoded size of the routes in their host's record in the proxy.
func BytesOf(routes []*model.Route, inlined model.Profile) int64 {
	paths, rests := luastate.RouteSizes(&model.Host{Routes: routes}, inlined)
	var sum int64
	for i := range paths {
		sum += paths[i] + rests[i]
	}
	return sum
}

// NoRoomInHost is the reason why a route returns 503 if its namespace exceeds its share of a host's size limit.
const NoRoomInHost = "its namespace has too many or too long paths on the host"
