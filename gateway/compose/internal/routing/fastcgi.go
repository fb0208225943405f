package routing

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// setFastCGI gives a route its FastCGI index and parameters. It returns a reason if the route must return 503, and otherwise "".
func (h *Builder) fastCGI(c *ClaimedPath, r *model.Route) string {
	if r.Profile.Protocol != model.ProtocolFastCGI {
		return ""
	}
	asked := c.Path.Settings
	env := h.Env(c, r)
	setting := c.Version.Object.Setting("fastcgi-params-configmap")
	configMap, err := env.OptionalConfigMap(asked.FastCGIParams, setting)
	if err != nil {
		return err.Error()
	}
	data := cmp.Or(configMap, &snapshot.ConfigMap{}).Data
	if asked.FastCGIIndex == "" && len(data) == 0 {
		return ""
	}
	f := &model.FastCGI{Index: asked.FastCGIIndex}
	content := []byte(asked.FastCGIIndex)
	for _, name := range slices.Sorted(maps.Keys(data)) {
		param, err := model.ParseFastCGIParam(name, data[name])
		if err != nil {
			return env.RefuseConfigMap(configMap.Key, setting, err.Error()).Error()
		}
		f.Params = append(f.Params, param)
		content = fmt.Appendf(content, "\n%s=%s", name, data[name])
	}
	f.ID = model.FastCGIID(filter.Hash(content))
	r.Profile.FastCGI = f.ID
	collection.Store(&h.fastcgis, f.ID, f)
	return ""
}
