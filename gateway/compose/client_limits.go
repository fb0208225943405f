package compose

import (
	"headgate/gateway/claim"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

func (h *hostBuild) clientLimitsStep(c *candidate, r *model.Route) (closed string) {
	const zoneDigits = 16
	asked := c.path.Filters.ClientLimits
	if asked == nil {
		return ""
	}
	step := asked.ClientLimits
	step.Zone = luastate.Hash([]byte(c.version.Key().String()))[:zoneDigits]
	step.Exempt = h.openTo(asked.Allowlist)
	if step.BytesPerSecond > 0 && !r.Profile.Buffering {
		setting := c.version.Object.Setting(claim.SettingBandwidth)
		h.problems = append(h.problems, c.version.Warning(setting.Field, problem.UnusedAnnotation,
			setting.Title+` does nothing: nginx can only slow down a response that it buffers; set proxy-buffering to "on"`))
		step.BytesPerSecond, step.AfterBytes = 0, 0
	}
	r.Steps = append(r.Steps, step)
	return ""
}
