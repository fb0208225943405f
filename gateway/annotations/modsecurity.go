package annotations

import "headgate/gateway/model"

func withoutModSecurity(v *Values) string {
	if !v.Firewall.Enabled && v.Firewall != (model.Firewall{}) {
		return `there is no enable-modsecurity: "true"; write it, or remove this one`
	}
	return ""
}

func enableModSecurity() Annotation {
	return Annotation{
		Name: "enable-modsecurity",
		Doc: "Has ModSecurity inspect requests. As in ingress-nginx it only logs what it finds, unless modsecurity.block is set in " +
			"headgate.yaml. It needs the package libnginx-mod-http-modsecurity; without it the paths are served uninspected, unless " +
			"modsecurity.required is set.",
		Values: boolValues, Default: "false", Example: "true", Risk: Low, Scope: Paths,
		parse: inBooleans(func(v *Values, on bool) { v.Firewall.Enabled = on }),
	}
}

func enableOWASPCoreRules() Annotation {
	return Annotation{
		Name:   "enable-owasp-core-rules",
		Doc:    "Adds the OWASP Core Rule Set to enable-modsecurity. It needs the package modsecurity-crs.",
		Values: boolValues, Default: "false", Example: "true", Risk: Low, Scope: Paths,
		idle:  withoutModSecurity,
		parse: inBooleans(func(v *Values, on bool) { v.Firewall.CoreRules = on }),
	}
}

func modSecurityTransactionID() Annotation {
	return Annotation{
		Name:    "modsecurity-transaction-id",
		Doc:     "The unique_id in ModSecurity's messages. $req_id is the X-Request-ID that the backend gets; $request_id ignores one that the client sent.",
		Values:  "$request_id, $req_id or $http_x_request_id, optionally with $host, $remote_addr, letters, digits and _.:-",
		Default: "an ID made by ModSecurity", Example: "$request_id", Risk: High, Scope: Paths,
		lenient: true, idle: withoutModSecurity,
		parse: func(value string, into *Values) error {
			id, err := model.ParseTransactionID(value)
			if err == nil {
				into.Firewall.TransactionID = id
			}
			return err
		},
	}
}
