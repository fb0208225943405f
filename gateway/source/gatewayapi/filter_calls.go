package gatewayapi

import (
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

const wholePercent = 100

// callee resolves the backend of a filter. If Backend.Invalid is set, that has been reported.
func (f *filterParser) callee(ref gatewayv1.BackendObjectReference) claim.Callee {
	field := f.field + ".backendRef"
	backend, port := f.ctx.backend(field, ref)
	to := claim.Callee{Backend: backend, Settings: &claim.Settings{}, HTTP2: f.ctx.kind == KindGRPCRoute}
	if backend.Invalid == "" {
		to.Settings, to.Backend.Invalid = backendSettings(f.ctx, field, to.Settings, backend, port)
	}
	f.out.Bytes += 2 * stepBytes
	return to
}

// mirror leaves out a mirror whose backend does not resolve: the rule is served without it.
func (f *filterParser) mirror(m *gatewayv1.HTTPRequestMirrorFilter) {
	share := model.Copy{Numerator: value(m.Percent, wholePercent), Denominator: wholePercent}
	if m.Fraction != nil {
		share.Numerator, share.Denominator = m.Fraction.Numerator, value(m.Fraction.Denominator, wholePercent)
	}
	if m.Fraction != nil && m.Percent != nil || share.Numerator < 0 || share.Denominator < max(1, share.Numerator) {
		f.refuse("", "the share of mirrored requests is invalid; write either percent, from 0 to 100, or a fraction from 0 to 1")
	}
	if to := f.callee(m.BackendRef); to.Backend.Invalid == "" && share.Numerator > 0 {
		f.out.Copies = []claim.Copy{{Copy: share, Callee: to}}
	}
}

func (f *filterParser) externalAuth(a *gatewayv1.HTTPExternalAuthFilter) {
	names := func(field string, list []string) []string {
		return strings.Fields(strings.ToLower(strings.Join(filterTokens(f, field, list), " ")))
	}
	check := claim.AuthzCheck{Callee: f.callee(a.BackendRef)}
	check.MaxBodyBytes = int(value(a.ForwardBody, gatewayv1.ForwardBodyConfig{}).MaxSize)
	switch {
	case a.ExternalAuthProtocol == gatewayv1.HTTPRouteExternalAuthGRPCProtocol && a.HTTPAuthConfig == nil:
		check.GRPC, check.HTTP2 = true, true
		check.Headers = names(".grpc.allowedHeaders", value(a.GRPCAuthConfig, gatewayv1.GRPCAuthConfig{}).AllowedRequestHeaders)
	case a.ExternalAuthProtocol == gatewayv1.HTTPRouteExternalAuthHTTPProtocol && a.GRPCAuthConfig == nil:
		http := value(a.HTTPAuthConfig, gatewayv1.HTTPAuthConfig{})
		check.Prefix = strings.TrimRight(f.path(".http.path", http.Path), "/")
		check.Headers = append(names(".http.allowedHeaders", http.AllowedRequestHeaders), "authorization")
		check.ResponseHeaders = names(".http.allowedResponseHeaders", http.AllowedResponseHeaders)
	default:
		f.refuse(".protocol", "write protocol HTTP with the settings in http, or GRPC with those in grpc")
	}
	if why := check.Backend.Invalid; why != "" {
		f.out.Invalid = "the server of ExternalAuth cannot be asked: " + why
	}
	f.out.Checks = []claim.AuthzCheck{check}
}
