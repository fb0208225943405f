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
	// The next two fields summarize the hosts and upstreams that model omits.
	logPhase  bool // Lua must run at the end of each request
	hasLimits bool // some upstream has a concurrency limit
}

// Render returns the nginx.conf for a model. It calls the package's Render function only if the input has changed since the last
// successful call. The caller must not change the result.
func (c *Cache) Render(m *model.Model, l Layout) (Config, error) {
	in := &renderInput{model: *m, layout: l, logPhase: m.NeedsLogPhase(), hasLimits: m.Upstreams.ContainsFunc(hasLimits)}
	// Keep the profiles (sets of proxy settings, one per nginx location), and drop the data that reaches nginx without a reload.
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
