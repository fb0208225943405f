package routes

import (
	"fmt"
	"slices"

	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/redact"
	"headgate/gateway/routecheck"
	"headgate/ops/diff"
)

// Detail is a route with the settings that are not the default.
type Detail struct {
	Route       Route               `json:"route"`
	Certificate model.CertificateID `json:"certificate,omitempty"`
	Checks      []routecheck.Check  `json:"checks,omitempty"`
	Settings    []Setting           `json:"settings,omitempty"`
}

// Setting is named after the annotation that sets it, as in `headgate diff`.
type Setting struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

// Find returns the first route with the same host, class, listener and match, and with the same object if one is named.
func (t Table) Find(like Route) (hit Hit, found bool) {
	if at, known := model.FindHost(t.Model.Hosts, model.HostKey{Name: like.Host, Listener: like.Listener, Class: like.Class}); known {
		h := t.Model.Hosts[at]
		for i, r := range h.Routes {
			if r.Match.Path.Type == like.Type && r.Match.Path.Value == like.Path &&
				(like.Object == "" || like.Object == routecheck.SourceName(r)) &&
				(conditions(r) == like.When || r.Match.When.String() == like.When) {
				return hitAt(h, i), true
			}
		}
	}
	return Hit{}, false
}

// Detail describes a route, but for its settings.
func (t Table) Detail(hit Hit) Detail {
	d := Detail{Route: t.Describe(hit), Certificate: hit.host.Certificate}
	for _, r := range hit.variants {
		d.Checks = appendNew(d.Checks, routecheck.Checks(r))
	}
	return d
}

// Settings describes what the proxy gets for a route. The model must not be an outline. defaultBody is the limit of request bodies
// where no annotation sets one.
func (t Table) Settings(hit Hit, defaultBody int64) []Setting {
	alone := &model.Model{Settings: t.Model.Settings, Hosts: []*model.Host{{HSTS: hit.host.HSTS, Routes: []*model.Route{hit.route}}}}
	host := alone.Hosts[0]
	if hit.host.Listener != "" {
		host.Name = hit.host.Name
		host.Listener = hit.host.Listener
		host.Routes = hit.variants
	}
	host.Routes = luastate.WithChecksInlined(host.Routes)
	if at := slices.IndexFunc(t.Model.Clients, func(c *model.Clients) bool { return c.ID == hit.route.Clients }); at >= 0 {
		alone.Clients = t.Model.Clients[at : at+1]
	}
	bodies := map[string][]byte{}
	for _, o := range luastate.NewEncoder().Encode(alone).Objects() {
		bodies[o.Pointer] = luastate.RedactedBody(o.Pointer, o.Body)
	}
	glossary := diff.Glossary{
		Default: t.Model.Settings.DefaultProfile, Profiles: []model.Profile{hit.route.Profile}, DefaultBody: defaultBody,
		Identities: diff.Identities(t.Model.Identities), FastCGI: t.Model.FastCGI,
	}
	for _, r := range hit.variants[1:] {
		glossary.Profiles = append(glossary.Profiles, r.Profile)
	}
	var settings []Setting
	pointer := luastate.HostPointer(host)
	for i, part := range luastate.Describe(pointer, bodies[pointer], glossary.References(func(pointer string) []byte { return bodies[pointer] })) {
		for _, s := range part.Settings {
			if !s.Default && !s.Secret && s.Name != "backend" && s.Name != "from" { // those two are in the Route
				if len(hit.variants) > 1 {
					s.Name = fmt.Sprintf("backend %d: %s", i+1, s.Name)
				}
				settings = append(settings, Setting{s.Name, redact.WithoutDigests(s.Value)})
			}
		}
	}
	return settings
}
