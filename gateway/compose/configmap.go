package compose

import (
	"fmt"

	"headgate/gateway/claim"
	"headgate/gateway/problem"
)

// configMap returns the data of a ConfigMap that a setting names, or reports why the path is closed.
func (h *hostBuild) configMap(c *candidate, ref claim.Ref, id claim.SettingID) (data map[string]string, closed string) {
	setting := c.version.Object.Setting(id)
	closed = fmt.Sprintf("there is no ConfigMap %s", ref.In(c.version.Meta.Namespace))
	h.problems = append(h.problems, c.version.Problem(setting.Field, problem.InvalidAnnotation, setting.Title+": "+closed+"; the paths answer 503"))
	return nil, closed
}
