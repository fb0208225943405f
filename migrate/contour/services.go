package contour

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/textfile"
	"headgate/migrate/framework"
)

func (h *host) addBackends(rule *framework.Rule, r *route) {
	services := r.field.Get("services").Items()
	if services == nil {
		r.field.FailClosed("the route has neither services nor a redirect nor a direct response, so Contour does not serve it")
	}
	for _, service := range services {
		backend := h.backend(service)
		h.convertBackendProtocol(service, backend, service.Get("protocol").Text())
		h.reportIfRefusedExternalName(service)
		if service.Get("mirror").Bool() {
			mirror := &gatewayv1.HTTPRequestMirrorFilter{BackendRef: backend.BackendObjectReference}
			if percent := service.Get("weight").Int(); percent > 0 { // The weight of a mirror is the percentage of requests that it gets.
				mirror.Percent = new(int32(min(percent, 100)))
			}
			rule.Filters = append(rule.Filters, gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterRequestMirror, RequestMirror: mirror})
			continue
		}
		backend.Filters = backendHeaderFilters(service, backend, r.namespace)
		backend.Weight = weightOf(service, services)
		rule.BackendRefs = append(rule.BackendRefs, backend)
	}
	h.convertLoadBalancing(rule, r.field, "http")
}

func (c *converter) reportIfRefusedExternalName(ref framework.Field) {
	service := c.Find("Service", ref.Object().Namespace, ref.Get("name").Text())
	if service != nil && service.Get("spec.externalName").Exists() && c.hasConfiguration && !c.servesExternalNames {
		ref.Differs("headgate serves this ExternalName Service, which Contour refuses because enableExternalNameService is off")
	}
}

func backendHeaderFilters(service framework.Field, backend gatewayv1.HTTPBackendRef, namespace string) []gatewayv1.HTTPRouteFilter {
	// editHeaders writes to a rule, so give it a temporary one.
	var scratch framework.Rule
	scratch.BackendRefs = []gatewayv1.HTTPBackendRef{backend}
	variables := variablesOf(namespace, scratch.BackendRefs)
	editHeaders(&scratch, service.Get("requestHeadersPolicy"), service.Get("responseHeadersPolicy"), variables)
	return scratch.Filters
}

func (c *converter) backend(service framework.Field) gatewayv1.HTTPBackendRef {
	return c.Backend(service.Object().Namespace, service.Get("name").Text(), service.Get("port").Int())
}

// As in Contour, once any Service has a weight, the Services without one get no requests.
func weightOf(service framework.Field, allServices []framework.Field) *int32 {
	weight := framework.Weight(service, allServices)
	// The weight of a mirror is a percentage, and does not count here.
	hasWeight := func(s framework.Field) bool { return s.Get("weight").Int() > 0 && !s.Get("mirror").Bool() }
	if len(allServices) == 1 || !slices.ContainsFunc(allServices, hasWeight) {
		return nil
	}
	return weight
}

func portKey(namespace string, backend gatewayv1.HTTPBackendRef) string {
	return fmt.Sprintf("%s/%s:%d", namespace, backend.Name, *backend.Port)
}

// section has the fields `protocol` and `validation`. It is an entry of `services`, or the spec of an ExtensionService.
// protocol is "tls" for HTTPS, "h2" for HTTP/2 with TLS, "h2c" for HTTP/2 without TLS, or "" to use the Service's annotations.
func (c *converter) convertBackendProtocol(section framework.Field, backend gatewayv1.HTTPBackendRef, protocol string) {
	namespace := section.Object().Namespace
	name := string(backend.Name)
	port := int(*backend.Port)
	if protocol == "" {
		protocol, _ = c.annotatedProtocol(namespace, name, port)
	}
	if validation := section.Get("validation"); validation.Exists() {
		if isTLSProtocol(protocol) {
			subjectNames := subjectNamesOf(validation)
			c.VerifyBackend(validation, parseKey(namespace, name), port, c.permittedSecret(validation.Get("caSecret")), subjectNames...)
			// VerifyBackend has added a BackendTLSPolicy, which turns TLS on. So the appProtocol only needs to select the HTTP version.
			protocol = protocolWithoutTLS(protocol)
		} else {
			validation.Note("this setting is left out, because Contour ignores it for a Service without TLS")
		}
	}
	c.portsWithProtocol[portKey(namespace, backend)] = true
	c.setProtocol(section.Get("protocol"), namespace, name, port, protocol)
}

func isTLSProtocol(protocol string) bool { return protocol == "tls" || protocol == "h2" }

func protocolWithoutTLS(protocol string) string {
	if protocol == "h2" {
		return "h2c"
	}
	return ""
}

func subjectNamesOf(validation framework.Field) []string {
	names := validation.Get("subjectNames").Texts()
	if single := validation.Get("subjectName").Text(); single != "" && !slices.Contains(names, single) {
		return slices.Insert(names, 0, single)
	}
	return names
}

func (c *converter) setProtocol(field framework.Field, namespace, name string, port int, protocol string) {
	switch protocol {
	case "": // plain HTTP needs no appProtocol
	case "h2c":
		c.RequestAppProtocol(field, namespace, name, port, "kubernetes.io/h2c")
	case "h2", "tls":
		c.RequestAppProtocol(field, namespace, name, port, "https")
		if protocol == "h2" {
			field.Differs("the pod gets HTTP/1.1 over TLS; for HTTP/2, give it a BackendTLSPolicy and the appProtocol kubernetes.io/h2c")
		}
	default:
		field.FailClosed("the protocol is unknown; write h2, h2c or tls")
	}
}

func (c *converter) annotatedProtocol(namespace, serviceName string, port int) (protocol string, annotation framework.Field) {
	service := c.Find("Service", namespace, serviceName)
	if service == nil {
		return "", annotation
	}
	// An annotation may list the port by its number or by its name.
	portNames := []string{strconv.Itoa(port)}
	for _, p := range service.Get("spec.ports").Items() {
		if p.Get("port").Int() == port {
			portNames = append(portNames, p.Get("name").Text())
		}
	}
	for _, candidate := range []string{"h2", "h2c", "tls"} {
		field := service.Annotation(annotationPrefix + "upstream-protocol." + candidate)
		if slices.ContainsFunc(textfile.SplitList(field.Text()), func(listed string) bool { return slices.Contains(portNames, listed) }) {
			protocol = candidate
			annotation = field
		}
	}
	return protocol, annotation
}

func (c *converter) convertServiceAnnotations() {
	for _, r := range c.Routes() {
		for _, rule := range r.Rules {
			for _, backend := range rule.BackendRefs {
				c.convertAnnotationsOfBackend(backend, r.Source.Namespace)
			}
		}
	}
}

func (c *converter) convertAnnotationsOfBackend(backend gatewayv1.HTTPBackendRef, routeNamespace string) {
	namespace := routeNamespace
	if backend.Namespace != nil {
		namespace = string(*backend.Namespace)
	}
	name := string(backend.Name)
	service := c.Find("Service", namespace, name)
	if service == nil || backend.Port == nil {
		return
	}
	protocol, field := c.annotatedProtocol(namespace, name, int(*backend.Port))
	if !c.portsWithProtocol[portKey(namespace, backend)] {
		c.setProtocol(field, namespace, name, int(*backend.Port), protocol)
	}
	for _, annotation := range []struct{ contour, headgate string }{
		{contour: "max-requests", headgate: "max-requests"},
		{contour: "per-host-max-connections", headgate: "max-requests-per-peer"},
	} {
		if limit := service.Annotation(annotationPrefix + annotation.contour); limit.Int() > 0 {
			c.AnnotateService(limit, namespace, name, "headgate.io/"+annotation.headgate, limit.Text())
		}
	}
}

func (c *converter) convertLoadBalancing(rule *framework.Rule, section framework.Field, checkType string) {
	annotate := func(field framework.Field, name, value string) {
		for _, backend := range rule.BackendRefs {
			c.AnnotateService(field, section.Object().Namespace, string(backend.Name), "headgate.io/"+name, value)
		}
	}
	switch policy := section.Get("loadBalancerPolicy"); policy.Get("strategy").Text() {
	case "RoundRobin":
		annotate(policy, "load-balance", "round_robin")
	case "WeightedLeastRequest":
		annotate(policy, "load-balance", "p2c") // "power of two choices": the less busy of two random endpoints
	case "Random":
		annotate(policy, "load-balance", "random")
	case "Cookie":
		rule.SetSession(framework.Session{DefaultName: affinityCookie})
	case "RequestHash":
		policy.Differs("a route cannot balance by a hash of the request, so it uses headgate's default algorithm; " +
			"to keep a client on one pod, set sessionPersistence, or sessionAffinity in the Service")
	}
	c.convertHealthCheck(section, checkType, annotate)
}

func (c *converter) convertHealthCheck(section framework.Field, checkType string, annotate func(from framework.Field, name, value string)) {
	health := section.Get("healthCheckPolicy")
	if !health.Exists() {
		return
	}
	if checkType == "http" {
		annotate(health, "health-check-path", cmp.Or(health.Get("path").Text(), "/"))
		annotate(health, "health-check-status", expectedStatuses(health))
		if name := health.Get("host").Text(); name != "" {
			annotate(health, "health-check-host", name)
		}
		if slices.ContainsFunc(section.Get("services").Items(), c.usesTLS) {
			checkType = "https"
		}
	}
	annotate(health, "health-check", checkType)
	const defaultIntervalSeconds, defaultTimeoutSeconds, maxTimeoutSeconds = 10, 2, 60
	interval := cmp.Or(health.Get("intervalSeconds").Int(), defaultIntervalSeconds)
	annotate(health, "health-check-interval", fmt.Sprint(interval, "s"))
	timeout := cmp.Or(health.Get("timeoutSeconds").Int(), defaultTimeoutSeconds)
	timeout = min(timeout, interval, maxTimeoutSeconds)
	annotate(health, "health-check-timeout", fmt.Sprint(timeout, "s"))
	// A threshold that is not set needs no annotation, because the defaults are the same in Contour and in headgate.
	if n := health.Get("unhealthyThresholdCount").Int(); n > 0 {
		annotate(health, "health-check-fall", strconv.Itoa(n))
	}
	if n := health.Get("healthyThresholdCount").Int(); n > 0 {
		annotate(health, "health-check-rise", strconv.Itoa(n))
	}
}

func (c *converter) usesTLS(service framework.Field) bool {
	annotated, _ := c.annotatedProtocol(service.Object().Namespace, service.Get("name").Text(), service.Get("port").Int())
	protocol := cmp.Or(service.Get("protocol").Text(), annotated)
	return isTLSProtocol(protocol)
}

// expectedStatuses converts Contour's half-open status ranges into inclusive ranges: {start: 200, end: 300} becomes "200-299".
func expectedStatuses(health framework.Field) string {
	var ranges []string
	for _, r := range health.Get("expectedStatuses").Items() {
		ranges = append(ranges, fmt.Sprintf("%d-%d", r.Get("start").Int(), r.Get("end").Int()-1))
	}
	return cmp.Or(strings.Join(ranges, ","), "200")
}
