package envoygateway

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
	"headgate/migrate/report"
)

func (c conversion) convertRouteFilters(r *framework.Route, rule *framework.Rule) {
	// An ExtensionRef filter that is not marked as converted makes the rule fail closed.
	for _, extension := range rule.Extensions {
		filter := c.Find(extension.Kind, r.Source.Namespace, extension.Name)
		if filter == nil || extension.Kind != "HTTPRouteFilter" {
			continue
		}
		extension.Field.MarkConverted()
		rule.From = append(rule.From, filter.Field)
		if f := filter.Get("spec.directResponse"); f.Exists() {
			response := withoutEmpty(framework.Map{
				"status":      cmp.Or(f.Key("statusCode").Int(), 200),
				"body":        c.responseBody(f.Key("body")),
				"contentType": f.Key("contentType").Text(),
			})
			rule.Policies = append(rule.Policies, c.Policy(f, filter.Name, framework.Map{"respond": response}))
		}
	}
}

// envoyVariable matches the variables that Envoy expands in header values, such as %REQ(Host)%.
var envoyVariable = lazyregexp.New(`%[A-Z][A-Z_]+(\([^)]*\))?(:\d+)?%`)

func reportHeaderVariables(r *framework.Route, rule *framework.Rule) {
	if found := envoyVariable.FindString(report.CompactJSON(rule.Filters)); found != "" {
		r.Source.Get("metadata.name").Differs(
			"headgate sends %s literally, without substituting variables; remove that header, or give it a fixed value", found)
	}
}

func (c conversion) responseBody(f framework.Field) string {
	return c.inlineOrConfigMap(f, "response.body")
}

func (c conversion) inlineOrConfigMap(f framework.Field, key string) string {
	f.Key("type").MarkConverted() // The field inline or valueRef says the same.
	ref := f.Key("valueRef")
	if !ref.Exists() {
		return f.Key("inline").Text()
	}
	if o := c.Find("ConfigMap", f.Object().Namespace, ref.Key("name").Text()); o != nil {
		data := o.Key("data")
		keys := data.Keys()
		if len(keys) == 1 {
			key = keys[0]
		}
		if slices.Contains(keys, key) {
			ref.MarkConverted()
			return data.Key(key).Text()
		}
	}
	ref.Differs("the input lacks this ConfigMap or its key %s, so the text is left out", key)
	return ""
}

// The framework makes any remaining Backend references fail closed.
func (c conversion) convertBackendRef(r *framework.Route, rule *framework.Rule, ref *gatewayv1.BackendObjectReference) {
	namespace := r.NamespaceOf(*ref)
	if ref.Kind == nil || *ref.Kind != "Backend" {
		return
	}
	if !c.Granted(r.Source, "Backend", namespace, string(ref.Name)) {
		return
	}
	if service, ok := c.generateServiceForBackend(rule, namespace, string(ref.Name)); ok {
		*ref = service
	}
}

func (c conversion) generateServiceForBackend(
	rule *framework.Rule, namespace, name string,
) (ref gatewayv1.BackendObjectReference, ok bool) {
	backend := c.Find("Backend", namespace, name)
	if backend == nil || len(backend.Get("spec.endpoints").Items()) != 1 {
		return ref, false
	}
	rule.From = append(rule.From, backend.Field)
	endpoint := backend.Get("spec.endpoints").Items()[0]
	portNumber := cmp.Or(endpoint.Get("ip.port").Int(), endpoint.Get("fqdn.port").Int())
	host := cmp.Or(endpoint.Get("ip.address").Text(), endpoint.Get("fqdn.hostname").Text())
	if f := backend.Get("spec.type"); f.Peek() == "Endpoints" {
		f.MarkConverted()
	}
	port := withoutEmpty(framework.Map{"port": portNumber, "appProtocol": appProtocol(backend.Key("spec"))})
	spec := framework.Map{"ports": []framework.Map{port}}
	address, err := netip.ParseAddr(host)
	hostIsIP := err == nil
	if !hostIsIP {
		spec["type"] = "ExternalName"
		spec["externalName"] = host
	}
	serviceName := c.Add(backend, "v1", "Service", namespace, backend.Name+"-backend", framework.Map{"spec": spec})
	service := snapshot.Key{Namespace: namespace, Name: serviceName}
	if hostIsIP {
		family := "IPv6"
		if address.Is4() {
			family = "IPv4"
		}
		c.Add(backend, "discovery.k8s.io/v1", "EndpointSlice", namespace, service.Name, framework.Map{
			"labels": framework.Map{"kubernetes.io/service-name": service.Name}, "addressType": family,
			"ports": spec["ports"], "endpoints": []framework.Map{{"addresses": []string{host}}},
		})
	}
	c.addBackendTLSPolicy(backend, service, portNumber, endpoint.Get("fqdn.hostname").Text())
	serviceRef := c.Backend(namespace, service.Name, portNumber)
	return serviceRef.BackendObjectReference, true
}

// appProtocol returns the appProtocol for the Service that replaces a Backend. "https" means TLS without verification. Verified TLS
// comes from a BackendTLSPolicy instead.
func appProtocol(spec framework.Field) string {
	h2c := slices.Contains(spec.Key("appProtocols").Texts(), "gateway.envoyproxy.io/h2c")
	if spec.Key("tls").Exists() && spec.Get("tls.insecureSkipVerify").Bool() {
		if sni := spec.Get("tls.sni"); sni.Exists() || h2c {
			sni.Differs("without certificate verification, headgate uses HTTP/1.1 to the endpoint, and you cannot choose the server name (SNI)")
		}
		return "https"
	}
	if h2c {
		return "kubernetes.io/h2c"
	}
	return ""
}

// host is the endpoint's hostname, or "" if the endpoint is an IP address.
func (c conversion) addBackendTLSPolicy(backend *framework.Object, service snapshot.Key, port int, host string) {
	namesBackend := func(target framework.Field) bool {
		return target.Key("kind").Peek() == "Backend" && target.Key("name").Peek() == backend.Name
	}
	for _, p := range c.Objects("BackendTLSPolicy") {
		if p.Namespace == backend.Namespace && slices.ContainsFunc(p.Get("spec.targetRefs").Items(), namesBackend) {
			c.Add(backend, p.APIVersion, p.Kind, p.Namespace, service.Name, framework.Map{"spec": framework.Map{
				"targetRefs": []framework.Map{{"group": "", "kind": "Service", "name": service.Name}}, "validation": p.Get("spec.validation").Peek(),
			}})
			return
		}
	}
	f := backend.Get("spec.tls")
	if !f.Exists() {
		return
	}
	f.Key("wellKnownCACertificates").MarkConverted() // the system's CAs are the default
	if f.Key("insecureSkipVerify").Bool() {
		return // appProtocol has already enabled TLS
	}
	var ca gatewayv1.LocalObjectReference
	if refs := f.Key("caCertificateRefs").Items(); len(refs) > 0 {
		refs[0].Decode(&ca)
	}
	if name := cmp.Or(f.Key("sni").Text(), host); name != "" {
		c.BackendTLS(f, service, port, ca, name)
	} else {
		f.FailClosed("headgate needs a hostname to verify the endpoint's certificate; set the field sni")
	}
}

func (c conversion) reportProxyBackendTLS(r *framework.Route, rule *framework.Rule) {
	for _, g := range r.Gateways {
		for _, from := range g.From {
			if f := from.Get("spec.backendTLS"); f.Exists() {
				f.Note("this setting is left out; it only affects endpoints with TLS")
				if c.mayUseBackendTLS(rule) {
					r.Source.Get("metadata.name").Differs("backendTLS of %s is not converted", f.Object())
				}
			}
		}
	}
}

func (c conversion) mayUseBackendTLS(rule *framework.Rule) bool {
	if slices.ContainsFunc(rule.From, func(f framework.Field) bool { return f.Object().Kind == "Backend" }) {
		return true
	}
	// Search the rule's JSON for the targets' names, which also finds the backends of filters.
	ruleJSON := report.CompactJSON(rule.HTTPRouteRule)
	for _, policy := range c.Objects("BackendTLSPolicy") {
		for _, target := range policy.Get("spec.targetRefs").Items() {
			quotedName := report.CompactJSON(target.Key("name").Peek())
			if strings.Contains(ruleJSON, quotedName) {
				return true
			}
		}
	}
	return false
}
