package compose

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

const (
	// redirectToHTTPS is what ingress-nginx answers by default (http-redirect-code).
	redirectToHTTPS  = 308
	onlyBackendShare = 1
)

func (o *Options) redirectStatus() int { return cmp.Or(o.RedirectStatus, redirectToHTTPS) }

// candidate is one path of one claim that competes for a place in the host.
type candidate struct {
	entry   *entry
	version *version
	path    *claim.Path
	value   string // path of the route; without the slash at the end for a prefix
	// onStandby is set if the backend does not exist and the standby backend takes its place.
	onStandby bool

	// The rest is for Ingresses. matching says how path is compared: see arrange, which also sets pattern and text in a host of regexes.
	matching matching
	pattern  string // the regex that is run
	text     string // what its place in matching order is measured by
	twin     bool   // it also stands among the elders
}

// fields names the fields behind the path, for a problem.
func (c *candidate) fields() claim.PathFields { return c.version.Object.PathFields(c.path.Position) }

// route makes the route of a path, of an Ingress or of a rule.
func (h *hostBuild) route(c *candidate, match model.Match, inline []model.Inline) *model.Route {
	r := &model.Route{
		Match:        match,
		Inline:       inline,
		Filters:      readyFilters(c.path.Filters.List),
		Timeouts:     h.options.Defaults.Timeouts,
		Retry:        h.options.Defaults.Retry,
		MaxBodyBytes: h.options.DefaultMaxBodyBytes,
		Profile:      h.profile,
		Checks:       h.checks(c.entry, c.path),
		Policies:     c.path.Filters.OfPolicies().Names,
		Withdrawn:    c.path.Withdrawn,
		Source: model.Source{
			Kind: c.version.Kind, Namespace: c.version.Meta.Namespace, Name: c.version.Meta.Name,
			Service: c.path.Backend.Service,
		},
	}
	if c.path.Backend.Invalid == "" {
		r.Source.Port = c.path.Backend.Port()
	}
	h.tune(r, c.path.Settings)
	closed := cmp.Or(c.entry.closed, h.heldBack(c.path))
	if r.Elsewhere() || answeredByPolicy(c.path) {
		r.Unavailable = closed
		r.Profile = h.profile // nothing is sent to a backend, nor is one looked for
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
	r.Unavailable = cmp.Or(closed, why, h.foreignGuard(c, ref.service))
	if r.Unavailable == "" {
		r.Unavailable = cmp.Or(h.fastCGI(c, r), h.namePeerHost(c, r), h.identify(c, r, ref))
	}
	if !h.open(c, r) {
		return r
	}
	r.Backends = share.backends
	h.usedUpstreams = appendChanged(h.usedUpstreams, ref)
	if cookie && !c.path.Regex {
		r.CookiePath = cookiePath(c.value)
	}
	return r
}

// open gives a route its filters, profile and clients, and reports whether it is served.
func (h *hostBuild) open(c *candidate, r *model.Route) bool {
	if r.Unavailable == "" {
		r.Unavailable = h.addFilters(c, r)
	}
	if r.Unavailable == "" {
		r.Profile.BodyClass = h.bodyClass(r)
		r.Unavailable = h.wish(c, r.Profile)
	}
	if r.Unavailable == "" {
		r.Unavailable = h.profileRejected(c, r.Profile)
	}
	if r.Unavailable != "" {
		r.Profile, r.PeerHost, r.Filters = h.profile, "", nil // nobody needs the other profile in nginx.conf
		return false
	}
	r.Clients = h.openTo(c.entry.clients)
	return true
}

// shared is what all routes of a build to one upstream hold in common: at 50,000 routes copies would cost
// several megabytes.
type shared struct {
	port     string
	backends []model.Backend
}

func (h *hostBuild) backendShare(ref upstreamRef) shared {
	s, known := h.shares[ref]
	if !known {
		s = shared{strconv.Itoa(int(ref.port)), []model.Backend{{Upstream: ref.id(), Weight: onlyBackendShare}}}
		h.shares[ref] = s
	}
	return s
}

// resolve finds the upstream of a path, or says why there is none, and notes the problem. The second value reports
// whether the upstream sets a sticky cookie for the path.
func (h *hostBuild) resolve(c *candidate) (upstreamRef, bool, string) {
	ref := c.path.Backend
	if ref.Invalid != "" {
		return upstreamRef{}, false, ref.Invalid
	}
	key := snapshot.Key{Namespace: cmp.Or(ref.Namespace, c.version.Meta.Namespace), Name: ref.Service}
	h.seenServices = appendChanged(h.seenServices, key)
	service := h.inputs.services[key]
	if service == nil {
		why := fmt.Sprintf("there is no Service %s", key)
		h.problems = append(h.problems, c.version.Problem(c.fields().Service, problem.BackendNotFound,
			why+"; the path answers 503; create the Service or write the name of one that exists").WaitsFor("Service", key))
		return upstreamRef{}, false, why
	}
	port, why := findPort(service, ref)
	if why != "" {
		h.problems = append(h.problems, c.version.Problem(c.fields().Port, problem.PortNotFound,
			why+"; the path answers 503"))
		return upstreamRef{}, false, why
	}
	choice := h.choosePolicy(withWrittenPort(c.path.Settings.Balancing, ref, port), service)
	return upstreamRef{service: key, port: port, policy: choice.policy}, choice.cookie, ""
}

// profileRejected reports that nginx does not accept the profile of a route, or "".
func (h *hostBuild) profileRejected(c *candidate, p model.Profile) string {
	if len(h.memory.rejected) == 0 {
		return ""
	}
	why, rejected := h.memory.rejected[h.options.ProfileName(p)]
	if !rejected {
		return ""
	}
	h.problems = append(h.problems, c.version.Problem(c.fields().Whole, problem.ConfigRejected, fmt.Sprintf(
		"nginx does not accept the settings of this path: %s; it answers 503; take back the last change of its annotations", why)))
	return "nginx does not accept the settings of the path"
}

// withoutSlash cuts slashes off the end: Kubernetes ignores them in a prefix.
func withoutSlash(p string) string {
	if cut := strings.TrimRight(p, "/"); cut != "" {
		return cut
	}
	return "/"
}
