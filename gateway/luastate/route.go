package luastate

import (
	"cmp"
	"slices"
	"strings"

	"headgate/gateway/model"
)

// route says how the requests of a path or rule are served.
//
// A worker that ignored an unknown field, such as an IP allow-list, would admit everybody. So a route with such a feature looks
// unavailable, and has its real settings in Guarded, or in Stepped if it has filters. Stored states have this shape too.
type route struct {
	routeSettings
	Guarded  *routeSettings `json:"guarded,omitzero"`
	Stepped  *routeSettings `json:"stepped,omitzero"`
	Closings []closing      `json:"closings,omitzero"`
	// ForeignHosts is outside the wrapper, so that an old worker goes on serving the hostnames that are not delegated.
	ForeignHosts []foreignHosts `json:"foreign,omitzero" show:"plain"`
	Source       source         `json:"source" show:"plain"`
}

// routeSettings mirrors model.Route, which documents the fields.
type routeSettings struct {
	AllowList     string         `json:"clients,omitzero" show:"plain"`
	Unavailable   bool           `json:"unavailable,omitzero"`
	Invalid       bool           `json:"invalid,omitzero"`
	Backends      []string       `json:"backends,omitzero" show:"plain"`
	Weights       []uint32       `json:"weights,omitzero"` // one for each backend, unless all are equal
	Redirect      *httpsRedirect `json:"redirect,omitzero"`
	RewriteOrigin string         `json:"origin,omitzero" show:"plain"`
	Rewrite       *[]any         `json:"rewrite,omitzero" show:"rewrite"` // "/v2/$1" is ["/v2/", 1].
	routeFilters
	Policy          balancerPolicy `json:"policy,omitzero" show:"plain" setting:",inline" rank:"4"`
	Profile         string         `json:"profile,omitzero" show:"plain"`
	InlineBodyBytes *int64         `json:"inline,omitzero"`
	Pool            string         `json:"pool,omitzero" show:"plain"`
	MaxBodyBytes    int64          `json:"maxBody,omitzero"`
	CookiePath      string         `json:"cookiePath,omitzero" show:"plain" setting:"session-cookie-path" default:"/" rank:"2"`
	PeerHost        string         `json:"peerHost,omitzero" show:"plain" setting:"upstream-vhost" rank:"1"`
	routeTrace
	NoLog        bool `json:"noLog,omitzero" setting:"enable-access-log" default:"true" as:"false" rank:"2"`
	MustBuffer   bool `json:"mustBuffer,omitzero" setting:"a body without buffer space,omitzero" as:"refused"`
	FixedTimeout bool `json:"fixedTimeout,omitzero" setting:"idle timeout of streams,omitzero" as:"the read timeout"`
}

type httpsRedirect struct {
	Status    int  `json:"status" setting:"redirect to https" default:"off" rank:"1"`
	WithPort  bool `json:"withPort,omitzero" setting:"use-port-in-redirects" default:"false"`
	KeepSlash bool `json:"keepSlash,omitzero" setting:"preserve-trailing-slash" default:"false" rank:"1"`
}

type routeTrace struct {
	On  bool `json:"traceOn,omitzero" setting:"enable-opentelemetry" rank:"3"`
	Off bool `json:"traceOff,omitzero" setting:"enable-opentelemetry" as:"false" rank:"3"`
	// The value "false" of this annotation becomes the filter newtrace, which lists the setting itself.
	Trust bool   `json:"traceTrust,omitzero" setting:"opentelemetry-trust-incoming-span,omitzero" rank:"3"`
	Name  string `json:"traceName,omitzero" show:"plain" setting:"opentelemetry-operation-name" rank:"3"`
}

func newRoute(r *model.Route, encoder *routeEncoder) route {
	body := route{Source: newSource(r.Source)}
	for _, foreign := range r.ForeignHosts {
		body.ForeignHosts = append(body.ForeignHosts, foreignHosts(foreign))
	}
	for i := range r.Closings {
		body.Closings = append(body.Closings, newClosing(&r.Closings[i]))
	}
	switch settings := newRouteSettings(r, encoder); {
	case settings.Unavailable || !mustHideFromOldWorkers(r):
		body.routeSettings = settings
	case len(r.Filters) > 0:
		body.Unavailable, body.Stepped = true, new(settings)
	default:
		body.Unavailable, body.Guarded = true, new(settings)
	}
	return body
}

func (r *route) unwrap() *routeSettings { return cmp.Or(r.Stepped, r.Guarded, &r.routeSettings) }

func mustHideFromOldWorkers(r *model.Route) bool {
	hasAllowList := r.Clients != ""
	if hasAllowList || len(r.Filters) > 0 {
		return true
	}
	if r.RespondsItself() { // Stored states have such a route in the wrapper too.
		return true
	}
	// The same holds for the placeholder "$host" in the Host header for the backend.
	hostHeader := r.PeerHost
	return strings.Contains(hostHeader, model.HostOfRequest)
}

func isUnavailable(r *model.Route) bool {
	if r.Unavailable != "" {
		return true
	}
	canRunFilters := r.Profile.Steps
	if len(r.Filters) > 0 && !canRunFilters {
		return true
	}
	hasBackend := slices.ContainsFunc(r.Backends, func(b model.Backend) bool { return b.Weight > 0 })
	return !hasBackend && !r.RespondsItself()
}

func newRouteSettings(r *model.Route, encoder *routeEncoder) routeSettings {
	s := routeSettings{
		Policy: newBalancerPolicy(r), Pool: r.Profile.Pool(), MaxBodyBytes: r.MaxBodyBytes, PeerHost: r.PeerHost,
		NoLog: r.NoAccessLog, MustBuffer: r.MustBuffer, FixedTimeout: r.FixedTimeout,
	}
	if isUnavailable(r) {
		s.Unavailable, s.Invalid = true, r.Invalid
	} else {
		s.AllowList, s.routeFilters = AllowListName(r.Clients), newRouteFilters(encoder.spareBuffer, r.Filters)
		if s.Filters != nil {
			encoder.spareBuffer = nil
		}
		s.setBackends(r.Backends)
	}
	for _, f := range r.Inline {
		s.setInline(f)
	}
	if r.Profile != encoder.defaultProfile {
		s.Profile = encoder.profileName(r.Profile)
		if encoder.forGateway {
			s.InlineBodyBytes = inlineBodyLimit(r.Profile, encoder.defaultProfile)
		}
	} else if r.MaxBodyBytes == r.Profile.BodyClass.Bytes() {
		s.MaxBodyBytes = 0 // The default location of nginx.conf enforces this limit.
	}
	if r.CookiePath != "/" {
		s.CookiePath = r.CookiePath
	}
	if r.Trace != nil {
		s.routeTrace = routeTrace(*r.Trace)
	}
	return s
}

func (s *routeSettings) setBackends(backends []model.Backend) {
	var weights []uint32
	for _, b := range backends {
		if b.Weight > 0 {
			s.Backends, weights = append(s.Backends, string(b.Upstream)), append(weights, b.Weight)
		}
	}
	if len(weights) > 1 && slices.Min(weights) != slices.Max(weights) {
		s.Weights = append(s.Weights, weights...)
	}
}

func (s *routeSettings) setInline(f model.Inline) {
	switch f := f.(type) {
	case model.RedirectHTTPS:
		s.Redirect = &httpsRedirect{Status: f.Status, WithPort: f.WithPort, KeepSlash: f.KeepTrailingSlash}
	case model.RewritePath:
		parts := make([]any, len(f.Parts))
		for i, part := range f.Parts {
			if part.Group > 0 {
				parts[i] = part.Group
			} else {
				parts[i] = part.Literal
			}
		}
		s.RewriteOrigin, s.Rewrite = f.Origin, &parts
	}
}

type source [5]string

func newSource(s model.Source) source { return source{s.Kind, s.Namespace, s.Name, s.Service, s.Port} }

func (s source) toModel() model.Source {
	return model.Source{Kind: s[0], Namespace: s[1], Name: s[2], Service: s[3], Port: s[4]}
}

func (s source) String() string { return s[0] + " " + s[1] + "/" + s[2] }
