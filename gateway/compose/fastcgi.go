package compose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// fastCGI gives a route its FastCGI parameters, or returns why it is closed.
func (h *hostBuild) fastCGI(c *candidate, r *model.Route) string {
	if r.Profile.Protocol != model.ProtocolFastCGI {
		return ""
	}
	asked := c.path.Settings
	env, setting := h.env(c, r), c.version.Object.Setting("fastcgi-params-configmap")
	configMap, err := env.OptionalConfigMap(asked.FastCGIParams, setting)
	if err != nil {
		return err.Error()
	}
	data := cmp.Or(configMap, &snapshot.ConfigMap{}).Data
	if asked.FastCGIIndex == "" && len(data) == 0 {
		return ""
	}
	f, content := &model.FastCGI{Index: asked.FastCGIIndex}, []byte(asked.FastCGIIndex)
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
	store(&h.fastcgis, f.ID, f)
	return ""
}
