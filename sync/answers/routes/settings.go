package routes

import (
	"slices"

	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/sync/answers/difference"
)

// Detail is a route with the settings that are not the default.
type Detail struct {
	Route       Route               `json:"route"`
	Certificate model.CertificateID `json:"certificate,omitempty"`
	Settings    []Setting           `json:"settings,omitempty"`
}

// Setting is named after the annotation that sets it, as in `headgate diff`.
type Setting struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

// Find returns the route of a host with that match.
func (t Table) Find(host model.HostName, kind model.PathType, path string) (hit Hit, found bool) {
	if at := slices.IndexFunc(t.Model.Hosts, func(h *model.Host) bool { return h.Name == host }); at >= 0 {
		for _, r := range t.Model.Hosts[at].Routes {
			if r.Match.Path.Type == kind && r.Match.Path.Value == path {
				return Hit{host: t.Model.Hosts[at], route: r}, true
			}
		}
	}
	return Hit{}, false
}

// Detail describes a route, but for its settings.
func (t Table) Detail(hit Hit) Detail {
	return Detail{Route: t.Describe(hit), Certificate: hit.host.Certificate}
}

// Settings describes what the proxy gets for a route. The model must not be an outline. defaultBody is the limit of request bodies
// where no annotation sets one.
func (t Table) Settings(hit Hit, defaultBody int64) []Setting {
	alone := &model.Model{Settings: t.Model.Settings, Hosts: []*model.Host{{HSTS: hit.host.HSTS, Routes: []*model.Route{hit.route}}}}
	if at := slices.IndexFunc(t.Model.Clients, func(c *model.Clients) bool { return c.ID == hit.route.Clients }); at >= 0 {
		alone.Clients = t.Model.Clients[at : at+1]
	}
	bodies := map[string][]byte{}
	for _, o := range luastate.NewEncoder().Encode(alone).Objects {
		bodies[o.Pointer] = luastate.RedactedBody(o.Pointer, o.Body)
	}
	glossary := difference.Glossary{
		Default: t.Model.Settings.DefaultProfile, Profiles: []model.Profile{hit.route.Profile}, DefaultBody: defaultBody,
		Identities: difference.Identities(t.Model.Identities), FastCGI: t.Model.FastCGI,
	}
	var settings []Setting
	for _, part := range luastate.Describe("host/", bodies["host/"], glossary.References(func(pointer string) []byte { return bodies[pointer] })) {
		for _, s := range part.Settings {
			if !s.Default && !s.Secret && s.Name != "backend" && s.Name != "from" { // those two are in the Route
				settings = append(settings, Setting{s.Name, s.Value})
			}
		}
	}
	return settings
}
