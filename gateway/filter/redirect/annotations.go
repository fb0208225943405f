package redirect

import (
	"cmp"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/internal/lazyregexp"
)

type settings struct {
	AppRoot, Permanent, Temporal model.Template
	PermanentCode, TemporalCode  int
}

func fromIngress(in *filter.Ingress) {
	parsed := annotations.Get[settings](in.Values)
	values := in.Values
	switch {
	case parsed.Temporal != "":
		in.Add(Filter{Status: cmp.Or(parsed.TemporalCode, movedTemporarily), To: parsed.Temporal, Relative: values.RelativeRedirects})
	case parsed.Permanent != "":
		in.Add(Filter{Status: cmp.Or(parsed.PermanentCode, movedPermanently), To: parsed.Permanent, Relative: values.RelativeRedirects})
	case values.RewriteURL != "": // rewrite-target is a URL with variables
		in.Add(Filter{Status: movedTemporarily, To: values.RewriteURL})
	}
	// After an invalid edit, headgate normally keeps serving the last valid version of the Ingress. It does not do so if the edit adds a
	// redirect, because that redirect may be meant to hide the backend.
	//
	// Read the raw annotations for this, because the redirect itself may be the invalid part.
	permanent, _ := in.RawAnnotation("permanent-redirect")
	temporal, _ := in.RawAnnotation("temporal-redirect")
	rewritesToURL := values.RewriteURL != "" || values.RewriteTarget.Origin != ""
	in.HasRedirect = permanent != "" || temporal != "" || rewritesToURL
	if parsed.AppRoot != "" {
		in.AppRootRedirect = &claim.Path{
			Match: claim.Match{Value: "/", Exact: true}, Filters: &claim.Filters{}, Settings: in.Settings,
			Backend: claim.Backend{Invalid: "a redirect has no backend"},
		}
		filter.Add(in.AppRootRedirect.Filters, Filter{Status: movedTemporarily, To: parsed.AppRoot, Relative: values.RelativeRedirects})
	}
}

var (
	redirectTarget = lazyregexp.New(`^((https?|\$scheme)://[^/ ]|/)[^ ]*$`)
	pathBelowRoot  = lazyregexp.New(`^/[^ ]+$`)
)

func declareAnnotations() []annotations.Annotation {
	const (
		targetHelp    = "a URL that begins with http:// or https://, or a path, without spaces"
		variablesHelp = "; variables such as $request_uri and $host, and the groups $1 to $9 of a path with use-regex, are filled in"
		appRootHelp   = `a path other than "/", without spaces`
	)
	return annotations.Family(settings{}, []annotations.Of[settings]{{
		Name: "app-root",
		Doc: "Redirects requests for \"/\" to this path (302), regardless of the paths that the Ingress defines. If several Ingresses on a " +
			"host set it, the oldest wins. It has no effect if an older Ingress in another namespace already serves \"/\".",
		Values: appRootHelp, Default: "no redirect", Example: "/app", Risk: annotations.Medium, Scope: annotations.Host, DefaultIfInvalid: true,
		Parse: annotations.Template(pathBelowRoot, appRootHelp, func(v *settings, t model.Template) { v.AppRoot = t }),
	}, {
		Name: "permanent-redirect",
		Doc: "Redirects every request to this URL. This happens before the redirect to HTTPS, the client IP lists and authentication. The " +
			"path's Service does not need to exist. If the URL is invalid, the paths return 503, so that the Service is not exposed.",
		Values: targetHelp + variablesHelp, Default: "no redirect", Example: "https://shop.example.com$request_uri", Risk: annotations.Medium,
		Parse:          annotations.Template(redirectTarget, targetHelp, func(v *settings, t model.Template) { v.Permanent = t }),
		NoEffectReason: annotations.NoEffectIf("temporal-redirect takes precedence", func(v *settings) bool { return v.Temporal != "" }),
	}, {
		Name: "permanent-redirect-code", Doc: "Status of permanent-redirect.",
		Values: annotations.NumberValues(300, 308), Default: "301", Example: "308", Risk: annotations.Low, DefaultIfInvalid: true,
		Parse:          annotations.Number(300, 308, func(v *settings, n int) { v.PermanentCode = n }),
		NoEffectReason: annotations.NoEffectIf("permanent-redirect is not set", func(v *settings) bool { return v.Permanent == "" }),
	}, {
		Name: "temporal-redirect", Doc: "Works like permanent-redirect, but with status 302. If both are set, temporal-redirect wins.",
		Values: targetHelp + variablesHelp, Default: "no redirect", Example: "https://status.example.com", Risk: annotations.Medium,
		Parse: annotations.Template(redirectTarget, targetHelp, func(v *settings, t model.Template) { v.Temporal = t }),
	}, {
		Name: "temporal-redirect-code", Doc: "Status of temporal-redirect.",
		Values: annotations.NumberValues(300, 307), Default: "302", Example: "307", Risk: annotations.Low, DefaultIfInvalid: true,
		Parse:          annotations.Number(300, 307, func(v *settings, n int) { v.TemporalCode = n }),
		NoEffectReason: annotations.NoEffectIf("temporal-redirect is not set", func(v *settings) bool { return v.Temporal == "" }),
	}})
}
