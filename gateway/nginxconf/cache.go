package nginxconf

import (
	"reflect"

	"headgate/gateway/model"
	"headgate/internal/sorted"
)

// Cache remembers the last rendered nginx.conf. Most changes, such as a new endpoint, do not affect that file, and rendering costs a
// fraction of a millisecond per location. The zero value is ready to use. It is not safe for concurrent use.
type Cache struct {
	lastInput *renderInput
	config    Config
}

// renderInput is all that Render depends on.
type renderInput struct {
	model  model.Model // without hosts, upstreams and certificates
	layout Layout
	// The next two fields are all that Render needs from the omitted hosts and upstreams, apart from the profiles.
	logPhase  bool // Lua must run at the end of each request
	hasLimits bool // some upstream has a concurrency limit
}

// Render returns the nginx.conf for a model. It calls the package's Render function only if the input has changed since the last
// successful call. The caller must not change the result.
func (c *Cache) Render(m *model.Model, l Layout) (Config, error) {
	in := &renderInput{model: *m, layout: l, logPhase: m.NeedsLogPhase(), hasLimits: m.Upstreams.ContainsFunc(hasLimits)}
	// Remove the hosts, upstreams and certificates, because they reach nginx without a reload. nginx.conf does need the profiles that the
	// hosts' routes use, so collect those first.
	in.model.Profiles = profilesOf(m)
	in.model.Hosts = nil
	in.model.Upstreams = sorted.List[*model.Upstream]{}
	in.model.Certificates = nil
	if reflect.DeepEqual(in, c.lastInput) {
		return c.config, nil
	}
	config, err := Render(m, l)
	if err == nil {
		c.lastInput = in
		c.config = config
	}
	return config, err
}
