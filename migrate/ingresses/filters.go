package ingresses

import (
	"math"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/filter/cors"
	"headgate/gateway/filter/headers"
	"headgate/gateway/filter/mirror"
	"headgate/gateway/model"
	"headgate/internal/textfile"
)

// Gateway API rejects both duplicates and further entries next to "*".
func splitList[T ~string](text string) []T {
	var all []T
	for _, word := range textfile.SplitList(text) {
		if word == "*" {
			return []T{"*"}
		}
		if !slices.Contains(all, T(word)) {
			all = append(all, T(word))
		}
	}
	return all
}

func (t *translation) convertCORS(p path) []gatewayv1.HTTPRouteFilter {
	settings, found := model.FilterOf[cors.Filter](p.Filters.List)
	if !found {
		return nil
	}
	f := &gatewayv1.HTTPCORSFilter{
		AllowMethods:  splitList[gatewayv1.HTTPMethodWithWildcard](strings.ToUpper(settings.Methods)),
		MaxAge:        int32(min(max(1, settings.MaxAge), math.MaxInt32)), // Gateway API requires a positive int32.
		AllowHeaders:  splitList[gatewayv1.HTTPHeaderName](settings.Headers),
		ExposeHeaders: splitList[gatewayv1.HTTPHeaderName](settings.Expose),
		// If the origin is "*", an Ingress sends that literal "*", which browsers reject for requests with credentials. The Gateway API filter
		// would echo each origin instead, and so really allow credentials from all origins. So leave credentials off in that case.
		AllowCredentials: pointerOrNil(settings.Credentials && !slices.Contains(settings.Origins, "*")),
	}
	origins := splitList[string](strings.Join(settings.Origins, ","))
	for _, origin := range origins {
		isSupported := origin == "*" || strings.HasPrefix(origin, "http://") || strings.HasPrefix(origin, "https://")
		if !isSupported {
			addFinding(&t.Lost, p.ingress, "cors-allow-origin %s: Gateway API supports only http and https origins", origin)
			continue
		}
		if strings.Contains(origin, "*.") {
			addFinding(&t.Notes, p.ingress, "the wildcard in the origin %s now matches subdomains at any depth", origin)
		}
		f.AllowOrigins = append(f.AllowOrigins, gatewayv1.CORSOrigin(origin))
	}
	return []gatewayv1.HTTPRouteFilter{{Type: gatewayv1.HTTPRouteFilterCORS, CORS: f}}
}

func (t *translation) convertRequestHeaders(p path) []gatewayv1.HTTPRouteFilter {
	request, _ := model.FilterOf[headers.Request](p.Filters.List)
	var f gatewayv1.HTTPHeaderFilter
	for _, h := range request.Set {
		name := h[0]
		value := h[1]
		if strings.Contains(value, "$") {
			addFinding(&t.Lost, p.ingress, "header %s: a Gateway API filter does not support variables", name)
		} else {
			f.Set = append(f.Set, gatewayv1.HTTPHeader{Name: gatewayv1.HTTPHeaderName(name), Value: value})
		}
	}
	if f.Set == nil {
		return nil
	}
	return []gatewayv1.HTTPRouteFilter{{Type: gatewayv1.HTTPRouteFilterRequestHeaderModifier, RequestHeaderModifier: &f}}
}

func (t *translation) convertMirror(p path) []gatewayv1.HTTPRouteFilter {
	m, found := model.FilterOf[mirror.Filter](p.Filters.List)
	if !found {
		return nil
	}
	// The target must be a Service in the Ingress's namespace, written as NAME.NAMESPACE.svc or NAME.NAMESPACE.svc.cluster.local.
	shortHost := strings.TrimSuffix(m.URL.Host, ".cluster.local")
	service, sameNamespace := strings.CutSuffix(shortHost, "."+p.ingress.Meta.Namespace+".svc")
	// RequestMirror always sends the body and the original URI, over plain HTTP.
	isWholeCopy := m.IncludesBody && m.Target == requestURI
	if !sameNamespace || !isWholeCopy || m.URL.TLS {
		addFinding(&t.Lost, p.ingress,
			"mirror-target is translated only if it mirrors whole requests over HTTP to a Service in the same namespace")
		return nil
	}
	return []gatewayv1.HTTPRouteFilter{{
		Type:          gatewayv1.HTTPRouteFilterRequestMirror,
		RequestMirror: &gatewayv1.HTTPRequestMirrorFilter{BackendRef: serviceReference(service, m.URL.Port)},
	}}
}
