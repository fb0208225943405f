package gatewayapi

import (
	"cmp"
	"fmt"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

const (
	maxFilters = 16
	// stepBytes bounds what a filter takes in the proxy besides its texts.
	stepBytes = 256
)

var noFilters = &claim.Filters{} //nolint:gochecknoglobals // never changed, and shared by most paths

// filterParser reads one filter into out.
type filterParser struct {
	ctx   *routeContext
	field string
	match claim.Match
	out   claim.Filters
}

// refuse reports a field of the filter. The requests get 500: a filter is never skipped, because it may keep clients out.
func (f *filterParser) refuse(field, format string, args ...any) {
	if f.out.Invalid == "" {
		f.out.Invalid = fmt.Sprintf(format, args...)
		f.ctx.unsupported(f.field+field, f.out.Invalid)
	}
}

// atMost checks the length of a list or a text, as an API server would.
func (f *filterParser) atMost(field string, length, most int) {
	if length > most {
		f.refuse(field, "its length is %d; write at most %d", length, most)
	}
}

// httpFilters reads the filters of a rule or of a backend, for one match of the rule.
func httpFilters(ctx *routeContext, field string, filters []gatewayv1.HTTPRouteFilter, match claim.Match) *claim.Filters {
	if known := ctx.filters[field]; known != nil {
		return known
	}
	if why := incompatibleFilters(filters); why != "" {
		ctx.incompatible(field, why)
		ctx.filters[field] = &claim.Filters{Invalid: why}
		return ctx.filters[field]
	}
	all, byMatch := noFilters, false
	for i := range filters {
		at := fmt.Sprintf("%s[%d]", field, i)
		one := ctx.filters[at]
		if one == nil {
			f := filterParser{ctx: ctx, field: at, match: match}
			f.read(&filters[i])
			one = new(f.out) // the claim must not keep the reader alive
		}
		if filters[i].URLRewrite != nil || filters[i].RequestRedirect != nil {
			byMatch = true
		} else {
			ctx.filters[at] = one
		}
		all = mergeFilters(all, one)
	}
	if !byMatch {
		ctx.filters[field] = all
	}
	return all
}

// grpcFilters reads the filters of a GRPCRoute, which are a subset of those of an HTTPRoute.
func grpcFilters(ctx *routeContext, field string, filters []gatewayv1.GRPCRouteFilter) *claim.Filters {
	return httpFilters(ctx, field, asHTTPFilters(filters), claim.Match{})
}

func asHTTPFilters(filters []gatewayv1.GRPCRouteFilter) []gatewayv1.HTTPRouteFilter {
	same := make([]gatewayv1.HTTPRouteFilter, len(filters))
	for i, f := range filters {
		same[i] = gatewayv1.HTTPRouteFilter{
			Type: gatewayv1.HTTPRouteFilterType(f.Type), RequestHeaderModifier: f.RequestHeaderModifier,
			ResponseHeaderModifier: f.ResponseHeaderModifier, RequestMirror: f.RequestMirror, ExtensionRef: f.ExtensionRef,
		}
	}
	return same
}

func incompatibleFilters(filters []gatewayv1.HTTPRouteFilter) string {
	if len(filters) > maxFilters {
		return fmt.Sprintf("there are %d filters; write at most %d", len(filters), maxFilters)
	}
	seen := map[gatewayv1.HTTPRouteFilterType]bool{}
	for _, f := range filters {
		if seen[f.Type] && f.RequestMirror == nil && f.ExternalAuth == nil && f.ExtensionRef == nil {
			return fmt.Sprintf("filter %.40q cannot be repeated; merge the two", f.Type)
		}
		seen[f.Type] = true
	}
	if seen[gatewayv1.HTTPRouteFilterRequestRedirect] && seen[gatewayv1.HTTPRouteFilterURLRewrite] {
		return "RequestRedirect and URLRewrite cannot be combined; remove one of them"
	}
	return ""
}

func (f *filterParser) read(filter *gatewayv1.HTTPRouteFilter) {
	rest := *filter
	switch filter.Type {
	case gatewayv1.HTTPRouteFilterRequestHeaderModifier:
		readFilterField(f, "requestHeaderModifier", &rest.RequestHeaderModifier, f.requestHeaders)
	case gatewayv1.HTTPRouteFilterResponseHeaderModifier:
		readFilterField(f, "responseHeaderModifier", &rest.ResponseHeaderModifier, f.responseHeaders)
	case gatewayv1.HTTPRouteFilterRequestRedirect:
		readFilterField(f, "requestRedirect", &rest.RequestRedirect, f.redirect)
	case gatewayv1.HTTPRouteFilterURLRewrite:
		readFilterField(f, "urlRewrite", &rest.URLRewrite, f.rewrite)
	case gatewayv1.HTTPRouteFilterCORS:
		readFilterField(f, "cors", &rest.CORS, f.cors)
	case gatewayv1.HTTPRouteFilterRequestMirror:
		readFilterField(f, "requestMirror", &rest.RequestMirror, f.mirror)
	case gatewayv1.HTTPRouteFilterExternalAuth:
		readFilterField(f, "externalAuth", &rest.ExternalAuth, f.externalAuth)
	case gatewayv1.HTTPRouteFilterExtensionRef:
		readFilterField(f, "extensionRef", &rest.ExtensionRef, f.extension)
	default:
		f.refuse(".type", "%.40q is not a known filter; write a type of Gateway API v1.6", filter.Type)
	}
	if rest != (gatewayv1.HTTPRouteFilter{Type: filter.Type}) {
		f.refuse("", "the filter also has the settings of another type; write a filter for each")
	}
}

// readFilterField reads the field that belongs to the type of a filter, and clears it.
func readFilterField[T any](f *filterParser, name string, settings **T, read func(*T)) {
	f.field += "." + name
	if *settings == nil {
		f.refuse("", "the type of the filter needs the field %s; add it, or change the type", name)
		return
	}
	read(*settings)
	*settings = nil
}

func (f *filterParser) extension(ref *gatewayv1.LocalObjectReference) {
	f.out.Invalid = fmt.Sprintf("headgate has no filters of kind %.63q", ref.Kind)
	f.ctx.unresolved(f.field, gatewayv1.RouteReasonInvalidKind, f.out.Invalid+", so the requests get 500; "+
		"if the filter restricts access, write an ExternalAuth filter in its place; removing it alone lets everybody in")
}

// mergeFilters gives the filters that do what first does, and then what second does. Neither is changed.
func mergeFilters(first, second *claim.Filters) *claim.Filters {
	if second == noFilters {
		return first
	} else if first == noFilters {
		return second
	}
	all := *first
	all.Invalid, all.Bytes = cmp.Or(first.Invalid, second.Invalid), first.Bytes+second.Bytes
	all.Steps, all.Copies, all.Checks = slices.Clone(all.Steps), slices.Clip(all.Copies), slices.Clip(all.Checks)
	if p := stageBehind(first, model.Stage{}).Path; p != nil {
		all.Bytes += (len(second.Copies) + len(second.Checks)) * (len(p.To) + len(p.Prefix))
	}
	for _, c := range second.Copies {
		c.Stage = stageBehind(first, c.Stage)
		all.Copies = append(all.Copies, c)
	}
	for _, c := range second.Checks {
		c.Stage = stageBehind(first, c.Stage)
		all.Checks = append(all.Checks, c)
	}
	for _, step := range second.Steps {
		if at := slices.IndexFunc(all.Steps, func(s model.Step) bool { return s.Kind() == step.Kind() }); at >= 0 {
			all.Steps[at] = mergeSteps(all.Steps[at], step)
		} else {
			all.Steps = append(all.Steps, step)
		}
	}
	return &all
}

func stageBehind(before *claim.Filters, stage model.Stage) model.Stage {
	headers, _ := model.StepOf[model.RequestHeaders](before.Steps)
	stage.Edits += len(headers.Edits)
	if rewrite, found := model.StepOf[model.Rewrite](before.Steps); found && stage.Path == nil {
		stage.Path = &rewrite.Path
	}
	return stage
}

// mergeSteps makes one step of two of the same kind.
func mergeSteps(first, second model.Step) model.Step {
	switch first := first.(type) {
	case model.RequestHeaders:
		return model.RequestHeaders{Edits: slices.Concat(first.Edits, second.(model.RequestHeaders).Edits)}
	case model.ResponseHeaders:
		return model.ResponseHeaders{Edits: slices.Concat(first.Edits, second.(model.ResponseHeaders).Edits)}
	case model.Redirect:
		return first
	}
	return second
}
