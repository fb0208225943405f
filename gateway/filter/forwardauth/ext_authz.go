// Package forwardauth implements external authentication, in which another server approves each request. There are two ways to configure
// it. The annotation auth-url is parsed here, and runs as part of the filter in package basicauth. Gateway API's ExternalAuth is a filter
// of its own, and uses Envoy's ext_authz protocols.
package forwardauth

import (
	"fmt"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/filter"
	"headgate/gateway/filter/call"
	"headgate/gateway/filter/rewrite"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// Kind returns the entry that registers this filter with the gateway.
func Kind() filter.Kind {
	return filter.Kind{
		Prototype: Filter{},
		Access:    filter.Restricts,
		Module:    "forwardauth.ext_authz",
		// "path" is the request's path after rewrites, and "profile" is the nginx location that forwards the call.
		FieldsIrrelevantToAccess: []string{"path", "profile"},
		GatewayAPI:               filter.Reads(gatewayv1.HTTPRouteFilterExternalAuth, fromRule),
	}
}

// Filter implements Gateway API's ExternalAuth. All ExternalAuth filters of a rule are merged into one Filter, with one Check for each. It
// admits a request only if every server approves it.
type Filter struct {
	Checks []Check `json:"checks"`
}

func (f Filter) ReadsBody() bool {
	return slices.ContainsFunc(f.Checks, func(c Check) bool { return c.MaxBodyBytes > 0 })
}

// Check describes the call to one authentication server.
type Check struct {
	// The server must see the request as the rule's earlier filters have changed it.
	call.Call
	GRPC bool `json:"grpc"`
	// Prefix is put before the request's path if the server uses HTTP and not gRPC. It is percent-encoded and does not end in a slash.
	Prefix string `json:"prefix,omitzero" show:"plain"`
	// Headers lists the request headers that are sent to the server, and is empty for all of them. Copied lists the headers that are copied
	// from the server's HTTP response to the backend request. The names are in lower case.
	Headers []string `json:"headers" show:"plain"`
	Copied  []string `json:"copied" show:"plain"`
	// MaxBodyBytes is 0 if the request body is not sent. Otherwise, a request with a larger body is rejected.
	MaxBodyBytes int `json:"maxBody,omitzero"`
}

func (Filter) Kind() string { return "ext_authz" }

func fromRule(r *filter.Rule, config *gatewayv1.HTTPExternalAuthFilter) {
	readHeaderNames := func(field string, list []string) []string {
		names := filter.Tokens(r, field, list)
		for i, name := range list {
			if strings.Contains(name, "*") {
				r.Warn(fmt.Sprintf("%s[%d]", field, i),
					problem.Quote(name)+" is compared as a name, not as a pattern; list each header by its full name")
			}
		}
		// A valid name has no spaces, so joining and splitting only serves to convert all names at once.
		return strings.Fields(strings.ToLower(strings.Join(names, " ")))
	}
	check := Check{Call: call.FromRule(r, config.BackendRef)}
	if config.ForwardBody != nil {
		check.MaxBodyBytes = int(config.ForwardBody.MaxSize)
	}
	isGRPC := config.ExternalAuthProtocol == gatewayv1.HTTPRouteExternalAuthGRPCProtocol
	isHTTP := config.ExternalAuthProtocol == gatewayv1.HTTPRouteExternalAuthHTTPProtocol
	switch {
	case isGRPC && config.HTTPAuthConfig == nil:
		check.GRPC = true
		check.Callee.HTTP2 = true
		grpc := filter.ValueOr(config.GRPCAuthConfig, gatewayv1.GRPCAuthConfig{})
		check.Headers = readHeaderNames(".grpc.allowedHeaders", grpc.AllowedRequestHeaders)
	case isHTTP && config.GRPCAuthConfig == nil:
		http := filter.ValueOr(config.HTTPAuthConfig, gatewayv1.HTTPAuthConfig{})
		check.Prefix = strings.TrimRight(rewrite.ReadPath(r, ".http.path", http.Path), "/")
		// The Authorization header is always sent, even if allowedHeaders does not list it.
		check.Headers = append(readHeaderNames(".http.allowedHeaders", http.AllowedRequestHeaders), "authorization")
		check.Copied = readHeaderNames(".http.allowedResponseHeaders", http.AllowedResponseHeaders)
		checkCopiedHeaders(r, http.AllowedResponseHeaders)
	default:
		r.Refuse(".protocol", "write protocol HTTP with the settings in http, or GRPC with those in grpc")
	}
	if reason := check.Callee.Backend.Invalid; reason != "" {
		r.Filters.Invalid = "the server of ExternalAuth cannot be asked: " + reason
	}
	r.Add(Filter{Checks: []Check{check}})
}

// checkCopiedHeaders applies the rules of Gateway API 1.7.1, which older CRDs do not enforce.
func checkCopiedHeaders(r *filter.Rule, names []string) {
	const field = ".http.allowedResponseHeaders"
	controlHeaders := strings.Fields(`content-length transfer-encoding te connection keep-alive upgrade proxy-connection trailer
		http2-settings expect host authority :authority proxy-authenticate proxy-authorization`)
	for i, name := range names {
		if slices.Contains(controlHeaders, strings.ToLower(name)) {
			r.Refuse(fmt.Sprintf("%s[%d]", field, i),
				"%s controls the connection, and cannot be copied to the backend; remove it", problem.Quote(name))
		}
	}
	if len(names) == 0 {
		r.Warn(field, "the list is empty, so the backend gets no header from the server, and none of the client's that the server also sends; "+
			"list those that the backend needs, or an unused name such as X-None")
	}
}

func (f Filter) MergeAfter(before []model.Filter) filter.Filter {
	merged, _ := model.FilterOf[Filter](before)
	merged.Checks = slices.Clip(merged.Checks) // makes append copy the slice, so that the earlier filter stays unchanged
	for _, check := range f.Checks {
		check.ApplyEarlierFilters(before)
		merged.Checks = append(merged.Checks, check)
	}
	return merged
}

func (f Filter) Resolve(env *filter.Env) (filter.Filter, error) {
	f.Checks = slices.Clone(f.Checks)
	for i := range f.Checks {
		if err := f.Checks[i].Resolve(env); err != nil {
			return nil, err
		}
	}
	return f, nil
}

func (f Filter) Describe() (s filter.Settings) {
	for i, c := range f.Checks {
		name := fmt.Sprintf("externalAuth[%d]", i)
		s = append(s, c.Describe(name)...).
			Add(name+".protocol", filter.IfElse(c.GRPC, "GRPC", "HTTP")).
			Add(name+".path", c.Prefix).
			Add(name+".allowedHeaders", strings.Join(c.Headers, ", ")).
			Add(name+".allowedResponseHeaders", strings.Join(c.Copied, ", ")).
			AddWithDefault(name+".forwardBody.maxSize", filter.Number(c.MaxBodyBytes, "0"), "0")
	}
	return s
}
