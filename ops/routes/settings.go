package routes

import (
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/failure"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/redact"
	"headgate/gateway/routecheck"
	"headgate/ops/diff"
	"headgate/sync/telemetry/traffic"
)

// Detail is the API's detailed view of one route, with its access checks and its non-default settings.
type Detail struct {
	Route       Route               `json:"route"`
	Certificate model.CertificateID `json:"certificate,omitempty"`
	Checks      []routecheck.Check  `json:"checks,omitempty"`
	Settings    []Setting           `json:"settings,omitempty"`
	// Failures says why requests of the route have failed on this host in the last five minutes.
	Failures []failure.Summary `json:"failures,omitempty"`
	// Queues has those of the route's Service ports at which requests wait on this host, also requests of other routes.
	Queues []traffic.Queue `json:"queues,omitempty"`
}

// Setting is one setting of a route. Its name is the annotation that sets it, such as "proxy-body-size", as in `headgate diff`.
type Setting struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

// Find returns the first route with the same host, class, listener, path and conditions as want. If want.Object is set, it must match
// too. The conditions may be in redacted or in plain form.
func (t Table) Find(want Route) (hit Hit, found bool) {
	at, known := model.FindHost(t.Model.Hosts, model.HostKey{Name: want.Host, Listener: want.Listener, Class: want.Class})
	if !known {
		return Hit{}, false
	}
	host := t.Model.Hosts[at]
	for i, route := range host.Routes {
		if route.Match.Path.Type != want.Type || route.Match.Path.Value != want.Path {
			continue
		}
		sameObject := want.Object == "" || want.Object == routecheck.SourceName(route)
		sameConditions := t.redactedConditions(route) == want.When || route.Match.When.String() == want.When
		if sameObject && sameConditions {
			hits := []Hit{hitAt(host, i)}
			markShadows(hits)
			return hits[0], true
		}
	}
	return Hit{}, false
}

// Detail describes a route. It leaves Detail.Settings empty; call Settings for them.
func (t Table) Detail(hit Hit) Detail {
	d := Detail{Route: t.Describe(hit), Certificate: hit.host.Certificate}
	for _, r := range hit.variants {
		d.Checks = appendMissing(d.Checks, routecheck.Checks(r))
	}
	for _, summary := range t.failures {
		if slices.ContainsFunc(hit.variants, func(r *model.Route) bool { return trafficKey(hit.host, r.Source) == traffic.RouteOf(summary) }) {
			d.Failures = append(d.Failures, summary)
		}
	}
	return d
}

// Settings lists the non-default settings of a route. It reuses the code of `headgate diff`, which describes objects in the form that the
// daemon pushes to nginx. So it builds a small model with only this route, encodes that model, and describes the result.
//
// t.Model must be complete. The reduced model that luastate.Outline returns lacks the filter settings.
// defaultMaxBodyBytes is the request body limit that applies without an annotation.
func (t Table) Settings(hit Hit, defaultMaxBodyBytes int64) []Setting {
	singleRouteModel := &model.Model{
		Settings: t.Model.Settings, Hosts: []*model.Host{{HSTS: hit.host.HSTS, Routes: []*model.Route{hit.route}}},
	}
	host := singleRouteModel.Hosts[0]
	if hit.host.Listener != "" {
		host.Name = hit.host.Name
		host.Listener = hit.host.Listener
		host.Routes = hit.variants
	}
	// The small model must be self-contained, so copy in the access checks and the IP allow-list that the route refers to.
	host.Routes = luastate.WithChecksInlined(host.Routes)
	allowListIndex := slices.IndexFunc(t.Model.Clients, func(c *model.IPAllowList) bool { return c.ID == hit.route.Clients })
	if allowListIndex >= 0 {
		singleRouteModel.Clients = t.Model.Clients[allowListIndex : allowListIndex+1]
	}
	bodies := map[string][]byte{}
	for _, o := range luastate.NewEncoder().Encode(singleRouteModel).Objects() {
		bodies[o.Key] = luastate.RedactedBody(o.Key, o.Body)
	}
	glossary := diff.Glossary{
		DefaultProfile: t.Model.Settings.DefaultProfile, Profiles: []model.Profile{hit.route.Profile}, DefaultMaxRequestBody: defaultMaxBodyBytes,
		Identities: diff.Identities(t.Model.Identities), FastCGI: t.Model.FastCGI,
	}
	for _, r := range hit.variants[1:] {
		glossary.Profiles = append(glossary.Profiles, r.Profile)
	}
	var settings []Setting
	hostKey := luastate.HostPointer(host)
	references := glossary.References(func(key string) []byte { return bodies[key] })
	for i, part := range luastate.Describe(hostKey, bodies[hostKey], references) {
		for _, s := range part.Settings {
			alreadyShown := s.Name == "backend" || s.Name == "from" // Route has the backend and the source
			if s.Default || s.Secret || alreadyShown {
				continue
			}
			// A diff identifies a snippet's directive by its effect, in brackets, and has the origin as the value.
			if effect, isDirective := strings.CutPrefix(s.Name, "["); isDirective && s.Value != "" {
				s.Name, s.Value = s.Value, strings.TrimSuffix(effect, "]")
			}
			if len(hit.variants) > 1 {
				s.Name = fmt.Sprintf("backend %d: %s", i+1, s.Name)
			}
			// A secret within a value was replaced by its hash, which only a diff needs. Hide the hash too.
			settings = append(settings, Setting{Name: s.Name, Value: redact.WithoutDigests(s.Value)})
		}
	}
	return settings
}
