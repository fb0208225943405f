package compose

import (
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// configMap returns the data of a ConfigMap that a setting names, or reports why the path is closed.
func (h *hostBuild) configMap(c *candidate, ref claim.Ref, id claim.SettingID) (data map[string]string, closed string) {
	key := ref.In(c.version.Meta.Namespace)
	if h.foreignConfigMap(c, key) {
		return nil, h.refuseConfigMap(c, ref, id, "it is in another namespace; copy it, or have the administrator add it to sharedConfigMaps")
	}
	h.seenConfigMaps = append(h.seenConfigMaps, key)
	switch found := h.inputs.configMaps[key]; {
	case found == nil:
		return nil, h.refuseConfigMap(c, ref, id, "it does not exist; create it")
	case found.Unreadable != "":
		return nil, h.refuseConfigMap(c, ref, id, found.Unreadable)
	case found.TooLarge || encodedSize(found.Data) > claim.MaxConfigMapBytes:
		return nil, h.refuseConfigMap(c, ref, id, fmt.Sprintf("it is too large; write at most %d bytes", claim.MaxConfigMapBytes))
	default:
		return found.Data, ""
	}
}

func (h *hostBuild) foreignConfigMap(c *candidate, key snapshot.Key) bool {
	return key.Namespace != c.version.Meta.Namespace && !slices.Contains(h.options.SharedConfigMaps, key)
}

// optionalConfigMap is configMap for settings that keep nobody out. Their paths are served without them, as older releases did,
// while the administrator has not allowed the ConfigMap: by the roles, or by sharedConfigMaps.
func (h *hostBuild) optionalConfigMap(c *candidate, ref claim.Ref, id claim.SettingID) (data map[string]string, closed string) {
	if ref.Name == "" {
		return nil, ""
	}
	key := ref.In(c.version.Meta.Namespace)
	data, closed = h.configMap(c, ref, id)
	if found := h.inputs.configMaps[key]; !h.foreignConfigMap(c, key) && (found == nil || !found.Forbidden) {
		return data, closed
	}
	reported := &h.problems[len(h.problems)-1]
	reported.Warning, reported.Message = true, strings.TrimSuffix(reported.Message, "answer 503")+"are served without it"
	return nil, ""
}

// refuseConfigMap reports what is wrong with a ConfigMap, and returns why the path is closed.
func (h *hostBuild) refuseConfigMap(c *candidate, ref claim.Ref, id claim.SettingID, why string) string {
	setting := c.version.Object.Setting(id)
	closed := fmt.Sprintf("ConfigMap %s cannot be used", ref.In(c.version.Meta.Namespace))
	h.problems = append(h.problems, c.version.Problem(setting.Field, problem.InvalidConfigMap,
		fmt.Sprintf("%s: %s: %s; until then the paths answer 503", setting.Title, closed, why)))
	return closed
}

// encodedSize is what entries take as JSON, if they have no control characters but tabs.
func encodedSize(data map[string]string) int {
	size := 0
	for key, value := range data {
		size += len(`["",""],`) + len(key) + len(value) + strings.Count(value, `"`) + strings.Count(value, `\`) + 5*strings.Count(value, "\t")
	}
	return size
}
