// Package inspection enables the web application firewall ModSecurity for a route. The inspection itself is done by nginx,
// according to Profile.Firewall in the route's profile (its set of nginx settings).
package inspection

import (
	"errors"
	"fmt"

	"headgate/gateway/annotations"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// Kind describes the filter.
func Kind() filter.Kind {
	return filter.Kind{
		Prototype:            Filter{},
		Access:               filter.MayRestrict,
		Module:               "inspection.handler",
		SkippableInAuthCalls: true,
		Annotations:          declareAnnotations(), Ingress: fromIngress,
		CompatibilityNotes: []filter.CompatibilityNote{
			{Names: "*", Test: "TestModSecurityDetects", Difference: "Needs the packages of the module and its rules."},
		},
	}
}

// Filter is only a marker that makes a route fail closed. It does nothing in the proxy.
//
// Enabling ModSecurity changes the route's profile, and the workers get a new profile only with a reload of nginx. What they do until then
// depends on the route:
//   - A route without filters is served with the default profile, and so without inspection.
//   - A route with any filter responds with 503.
//
// So Resolve keeps this filter on exactly those routes that must never be served without inspection.
type Filter struct {
	Firewall model.Firewall `json:"-"`
}

func (Filter) Kind() string { return "inspection" }

func (Filter) ReadsBody() bool { return true }

func (Filter) Describe() filter.Settings {
	return filter.Settings{}.Add("served without ModSecurity", "never")
}

func (f Filter) Resolve(env *filter.Env) (filter.Filter, error) {
	requested := f.Firewall
	options := env.Firewall
	if env.Route.RespondsItself() {
		return nil, nil
	}
	if missingParts := describeMissing(requested, options); missingParts != "" {
		// The problem always names this annotation as the setting, even if the administrator has turned ModSecurity on in another way.
		setting := env.Claim.Object.Setting("enable-modsecurity")
		reason := "the gateway's nginx lacks " + missingParts
		message := reason + "; have the administrator install that and restart headgate; until then the paths "
		if requested.Block || options.Block || options.Required {
			cause := "SecRuleEngine On"
			if options.Required {
				cause = "modsecurity.required"
			} else if options.Block {
				cause = "modsecurity.block"
			}
			env.Report(env.Claim.Problem(setting.Field, problem.PackageMissing, message+"answer 503 ("+cause+")"))
			return nil, errors.New(reason)
		}
		env.Warn(setting, problem.PackageMissing, message+"are served without it")
	}
	if !options.HasModule {
		return nil, nil
	}
	effective := requested
	effective.CoreRules = requested.CoreRules && options.HasCoreRules
	effective.Block = requested.Block || options.Block
	env.Route.Profile.Firewall = effective
	// A firewall that only logs need not fail closed, so the filter itself is dropped.
	if !effective.Block && !options.Required {
		return nil, nil
	}
	return f, nil
}

func describeMissing(requested model.Firewall, options filter.FirewallOptions) string {
	switch lacksRules := requested.CoreRules && !options.HasCoreRules; {
	case !options.HasModule && lacksRules:
		return "ModSecurity and its rules (packages libnginx-mod-http-modsecurity and modsecurity-crs)"
	case !options.HasModule:
		return "ModSecurity (package libnginx-mod-http-modsecurity)"
	case lacksRules:
		return "the OWASP Core Rule Set (package modsecurity-crs)"
	}
	return ""
}

func fromIngress(in *filter.Ingress) {
	if firewall := annotations.Get[model.Firewall](in.Values); firewall.Enabled {
		firewall.Block = firewall.Block || in.FirewallBlocks
		in.Add(Filter{Firewall: firewall})
		// The firewall is part of the fingerprint, so that an older version without it is not served after an invalid edit.
		in.AccessFingerprint += fmt.Sprint("firewall", firewall.CoreRules)
	}
}

func declareAnnotations() []annotations.Annotation {
	withoutModSecurity := annotations.NoEffectIf(`there is no enable-modsecurity: "true"; write it, or remove this one`,
		func(v *model.Firewall) bool {
			hasAnySetting := *v != model.Firewall{}
			return !v.Enabled && hasAnySetting
		})
	return annotations.Family(model.Firewall{}, []annotations.Of[model.Firewall]{{
		Name: "enable-modsecurity",
		Doc: "Inspects requests with ModSecurity. As in ingress-nginx, findings are only logged, unless modsecurity.block is set in " +
			"headgate.yaml. The package libnginx-mod-http-modsecurity must be installed. If it is missing, the paths are served without " +
			"inspection, unless modsecurity.block or modsecurity.required is set.",
		Values: annotations.BooleanValues, Default: "false", Example: "true", Risk: annotations.Low,
		Parse: annotations.Boolean(func(v *model.Firewall, on bool) { v.Enabled = on }),
	}, {
		Name:   "enable-owasp-core-rules",
		Doc:    "Adds the OWASP Core Rule Set to enable-modsecurity. It needs the package modsecurity-crs.",
		Values: annotations.BooleanValues, Default: "false", Example: "true", Risk: annotations.Low,
		NoEffectReason: withoutModSecurity,
		Parse:          annotations.Boolean(func(v *model.Firewall, on bool) { v.CoreRules = on }),
	}, {
		Name: "modsecurity-transaction-id",
		Doc: "Sets the unique_id in ModSecurity's messages. $req_id is the X-Request-ID that the pod gets. $request_id is always " +
			"generated, even if the client sent an X-Request-ID.",
		Values:  "$request_id, $req_id or $http_x_request_id, optionally with $host, $remote_addr, letters, digits and _.:-",
		Default: "an ID made by ModSecurity", Example: "$request_id", Risk: annotations.High,
		DefaultIfInvalid: true, NoEffectReason: withoutModSecurity,
		Parse: func(value string, into *model.Firewall) (err error) {
			into.TransactionID, err = model.ParseTransactionID(value)
			return err
		},
	}})
}
