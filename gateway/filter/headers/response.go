package headers

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// ResponseKind registers the filter Response.
func ResponseKind() filter.Kind {
	return filter.Kind{
		Prototype:            Response{},
		Access:               filter.NeverRestricts, // it does not restrict access
		Module:               "headers.response",    // the Lua module that runs the filter
		SkippableInAuthCalls: true,                  // it may be skipped in the gateway's own calls to an authentication server
		// The filter comes from the Ingress annotation custom-headers, or from a ResponseHeaderModifier of a Gateway API rule.
		Annotations: responseAnnotations(), Ingress: responseFromIngress,
		GatewayAPI: filter.Reads(gatewayv1.HTTPRouteFilterResponseHeaderModifier, responseFromRule),
		// For the manual: the test that shows each annotation's compatibility with ingress-nginx, and any difference.
		// "*" stands for all annotations of this filter.
		CompatibilityNotes: []filter.CompatibilityNote{
			{Names: "*", Test: "TestHeaderAnnotations", Difference: "A ConfigMap of another namespace must be in sharedConfigMaps."},
		},
	}
}

// Response changes the headers of every response.
type Response struct {
	Edits // the changes from Gateway API's ResponseHeaderModifier, in its field List
	// Set holds the names and literal values from the annotation custom-headers. An empty value removes the header.
	Set [][2]string `json:"set" show:"headers"`
}

// configMapHeaders is the filter of the annotation custom-headers before its ConfigMap has been read. Resolve turns it into a Response with
// the entries of the ConfigMap.
//
// It is a separate type to save memory. Each route gets its own copy of a filter that has a Resolve method. Response has none, so many
// routes can share one.
type configMapHeaders struct {
	Response
	ConfigMap claim.Ref     `json:"-"`
	Setting   claim.Setting `json:"-"` // the annotation's name and field path, for error messages
}

func (Response) Kind() string { return "response_headers" }

// Optional reports that the route may be served without this filter for a while. That matters if adding the filter changes the route's
// profile, and the reload of nginx has to wait.
func (Response) Optional() bool { return true }

func (r Response) Describe() filter.Settings { return describe("response", r.Edits, r.Set) }

// MergeAfter implements filter.Merger. It appends this filter's edits to those of an earlier Response filter. Set need not be merged,
// because only filters from Gateway API and from policies are merged, and they never have it.
func (r Response) MergeAfter(before []model.Filter) filter.Filter {
	earlier, found := model.FilterOf[Response](before)
	if !found {
		return r
	}
	return Response{Edits: NewEdits(slices.Concat(earlier.List, r.List))}
}

// Resolve reads the headers from the ConfigMap. It omits the filter if the ConfigMap is empty or may not be used.
func (h configMapHeaders) Resolve(env *filter.Env) (filter.Filter, error) {
	configMap, err := env.OptionalConfigMap(h.ConfigMap, h.Setting)
	if configMap == nil || len(configMap.Data) == 0 {
		return nil, err // err is nil if the filter is only to be omitted.
	}
	// ParseOnce caches the result, because many paths may use the same ConfigMap. h.Kind() keeps it apart from the results of other filters.
	h.Set, err = filter.ParseOnce(env, configMap, h.Kind(), func() ([][2]string, error) {
		return parseHeaders(configMap.Data, env.AllowedResponseHeaders)
	})
	if err != nil {
		return nil, env.RefuseConfigMap(configMap.Key, h.Setting, err.Error())
	}
	return h.Response, nil
}

// parseHeaders converts the entries of a ConfigMap to [name, value] pairs, sorted by name. Each name must be in allowed.
func parseHeaders(data map[string]string, allowed []string) (set [][2]string, _ error) {
	for _, name := range slices.Sorted(maps.Keys(data)) {
		header, err := model.ParseHeader(name, data[name])
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(allowed, func(other string) bool { return strings.EqualFold(other, name) }) {
			return nil, fmt.Errorf("header %s is not allowed; remove it, or have the administrator add it to allowedResponseHeaders", name)
		}
		set = append(set, [2]string{header.Name, header.Value})
	}
	return set, nil
}

// responseFromRule adds the filter for a ResponseHeaderModifier to a Gateway API rule.
func responseFromRule(r *filter.Rule, h *gatewayv1.HTTPHeaderFilter) {
	if edits := readEdits(r, h); len(edits) > 0 {
		r.Add(Response{Edits: NewEdits(edits)})
	}
}

// responseFromIngress adds the filter to an Ingress that has the annotation custom-headers.
func responseFromIngress(in *filter.Ingress) {
	if f, isSet := annotations.Lookup[configMapHeaders](in.Values); isSet {
		f.Setting = in.Setting("custom-headers")
		in.Add(f)
		in.Filters.Bytes += claim.MaxConfigMapBytes // The ConfigMap has not been read yet, so count the most proxy memory that it can take.
	}
}

// responseAnnotations declares the annotation custom-headers. Parsing it stores the ConfigMap's name in a configMapHeaders.
func responseAnnotations() []annotations.Annotation {
	return annotations.Family(configMapHeaders{}, []annotations.Of[configMapHeaders]{{
		Name: "custom-headers",
		Doc: "Sets each entry of a ConfigMap as a header of all responses. Values are literal; an empty one removes the header. The paths " +
			"answer 503 if the ConfigMap is missing, is larger than 8 KiB, or has a header that is not in allowedResponseHeaders.",
		Values: annotations.ConfigMapValues, Default: "none", Example: "shop/headers", Risk: annotations.Medium,
		Parse: annotations.Reference(func(v *configMapHeaders) *claim.Ref { return &v.ConfigMap }),
	}})
}
