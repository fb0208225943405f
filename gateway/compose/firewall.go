package compose

import (
	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// FirewallOptions say what this host has of ModSecurity, and how it is used.
type FirewallOptions struct {
	HasModule, HasCoreRules bool
	// Required closes paths that ask for what the host lacks.
	Required bool
	Block    bool
}

// addFirewall gives a route as much of the inspection that it asks for as the host has.
func (h *hostBuild) addFirewall(c *candidate, r *model.Route) string {
	asked, o := c.path.Filters.Firewall, h.options.Firewall
	if asked == nil || r.Elsewhere() {
		return ""
	}
	if missing := o.missing(asked); missing != "" {
		field := c.version.Object.Setting(claim.SettingFirewall).Field
		why := "the gateway's nginx lacks " + missing
		message := why + "; have the administrator install that and restart headgate; until then the paths "
		if asked.Block && !o.Required {
			h.problems = append(h.problems, c.version.Problem(field, problem.PackageMissing, message+"answer 503 (SecRuleEngine On)"))
			return why
		}
		if o.Required {
			h.problems = append(h.problems, c.version.Problem(field, problem.PackageMissing, message+"answer 503 (modsecurity.required)"))
			return why
		}
		h.problems = append(h.problems, c.version.Warning(field, problem.PackageMissing, message+"are served without it"))
	}
	if !o.HasModule {
		return ""
	}
	firewall := *asked
	firewall.CoreRules, firewall.Block = asked.CoreRules && o.HasCoreRules, asked.Block || o.Block
	r.Profile.Firewall = firewall
	if firewall.Block || o.Required {
		r.Steps = append(r.Steps, model.Inspection{})
	}
	return ""
}

func (o FirewallOptions) missing(asked *model.Firewall) string {
	switch rules := asked.CoreRules && !o.HasCoreRules; {
	case !o.HasModule && rules:
		return "ModSecurity and its rules (packages libnginx-mod-http-modsecurity and modsecurity-crs)"
	case !o.HasModule:
		return "ModSecurity (package libnginx-mod-http-modsecurity)"
	case rules:
		return "the OWASP Core Rule Set (package modsecurity-crs)"
	}
	return ""
}
