package compose

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

// fastCGI gives a route its FastCGI parameters, or returns why it is closed.
func (h *hostBuild) fastCGI(c *candidate, r *model.Route) string {
	if r.Profile.Protocol != model.ProtocolFastCGI {
		return ""
	}
	asked := c.path.Settings
	data, closed := h.optionalConfigMap(c, asked.FastCGIParams, claim.SettingFastCGIParams)
	if closed != "" || asked.FastCGIIndex == "" && len(data) == 0 {
		return closed
	}
	f, content := &model.FastCGI{Index: asked.FastCGIIndex}, []byte(asked.FastCGIIndex)
	for _, name := range slices.Sorted(maps.Keys(data)) {
		param, err := model.ParseFastCGIParam(name, data[name])
		if err != nil {
			return h.refuseConfigMap(c, asked.FastCGIParams, claim.SettingFastCGIParams, err.Error())
		}
		f.Params = append(f.Params, param)
		content = fmt.Appendf(content, "\n%s=%s", name, data[name])
	}
	sum := sha256.Sum256(content)
	f.ID = model.FastCGIID(hex.EncodeToString(sum[:16]))
	r.Profile.FastCGI = f.ID
	if h.fastcgis == nil {
		h.fastcgis = map[model.FastCGIID]*model.FastCGI{}
	}
	h.fastcgis[f.ID] = f
	return ""
}
