package compose

import (
	"slices"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// takePlugins has the policies resolved again if a plugin has changed.
func (b *Builder) takePlugins(s *snapshot.Snapshot) {
	if !slices.Equal(b.inputs.last.Plugins, s.Plugins) {
		b.markPolicies()
	}
}

// Plugin also keeps the profiles of usual routes in nginx.conf, with and without the phase for bodies. So the plugin can be installed, and
// get that hook or lose it, without a reload.
func (w *filterWorld) Plugin(name string) *snapshot.Plugin {
	ingress, rule := w.profile, forFilters(w.ruleProfile())
	ingress.Steps, rule.BodyFilter = true, true
	withBody := ingress
	withBody.BodyFilter = true
	w.standing = []model.Profile{ingress, withBody, rule}
	return w.inputs.last.Plugin(name)
}
