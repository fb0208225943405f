package kong

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/units"
	"headgate/migrate/framework"
	"headgate/migrate/report"
)

type rule struct {
	*converter
	*framework.Rule
	route *framework.Route
	// class is the ingress class of the rule's Kong installation, or "" if it is unknown.
	class string
	// reportField is the input field on which findings about this rule are reported.
	reportField framework.Field
	// service is the first backend Service that exists in the input, or nil.
	service *framework.Object
	// plugins has the Kong plugins that apply to the rule, by their type, such as "key-auth".
	plugins map[string]*framework.Object
	// referencedPlugins lists the plugins that the route or its Service names.
	referencedPlugins []*framework.Object
	// routePlugins lists only the plugins that the route itself names.
	routePlugins []*framework.Object
	// spec collects the spec of the EdgePolicy that is generated for the rule. proxy collects the block spec.proxy of that policy.
	spec, proxy framework.Map
	// accessFingerprint is equal for rules with the same access control, and "" for a rule without any. Each access check appends a text that
	// identifies it. keepPrecedence compares the fingerprints of overlapping rules, to find requests that would skip a check that Kong
	// applies.
	accessFingerprint string
}

// rulesOf also fills c.referencedPluginsByClass, which the conversion of consumers needs.
func (c *converter) rulesOf(route *framework.Route) (all []*rule) {
	originals := route.Rules
	route.Rules = nil
	for _, original := range originals {
		for _, part := range c.splitRule(route, original) {
			r := &rule{
				converter: c, Rule: part, route: route, class: c.classOf(route), reportField: route.Source.Get("metadata.name"), spec: framework.Map{},
				proxy: framework.Map{},
			}
			if len(part.From) > 0 {
				r.reportField = part.From[0]
			}
			r.findService()
			r.choosePlugins()
			c.referencedPluginsByClass[r.class] = append(c.referencedPluginsByClass[r.class], r.referencedPlugins...)
			all = append(all, r)
			route.Rules = append(route.Rules, part)
		}
	}
	return all
}

// splitRule gives each match a rule of its own if the path may be rewritten, because the rewrite depends on the matched prefix. It also
// splits the rule of an Ingress, which has one match for each HTTP method in the annotation konghq.com/methods.
func (c *converter) splitRule(route *framework.Route, whole *framework.Rule) (parts []*framework.Rule) {
	hasPathAnnotation := func(b gatewayv1.HTTPBackendRef) bool {
		service := c.Find("Service", route.NamespaceOf(b.BackendObjectReference), string(b.Name))
		return service != nil && service.Annotation(annotationPrefix+"path").Exists()
	}
	rewrites := route.Source.Annotation(annotationPrefix+"strip-path").Exists() || slices.ContainsFunc(whole.BackendRefs, hasPathAnnotation)
	needsSplit := rewrites || route.Source.Kind == "Ingress"
	if len(whole.Matches) < 2 || !needsSplit {
		return []*framework.Rule{whole}
	}
	for i := range whole.Matches {
		part := &framework.Rule{
			HTTPRouteRule: *whole.DeepCopy(), From: slices.Clone(whole.From), Extensions: whole.Extensions, StringPrefix: whole.StringPrefix,
		}
		part.Name = nil // rule names must be unique
		part.Matches = part.Matches[i : i+1]
		parts = append(parts, part)
	}
	return parts
}

func (r *rule) annotation(name string) framework.Field {
	return r.route.Source.Annotation(annotationPrefix + name)
}

func (r *rule) serviceAnnotation(name string) framework.Field {
	if r.service == nil {
		return framework.Field{}
	}
	return r.service.Annotation(annotationPrefix + name)
}

func (r *rule) failClosed(field framework.Field, format string, args ...any) {
	r.accessFingerprint += fmt.Sprint(field.Object(), field.Path()) // failing closed counts as a kind of access control
	r.From = append(r.From, field)
	field.FailClosed(format, args...)
}

func (r *rule) convert() {
	if !r.route.IsHTTP() {
		for pluginType, plugin := range r.plugins {
			if !isHarmless(pluginType) {
				r.failClosed(r.reportField, "plugins are not converted for a %s, and may restrict access", r.route.Kind)
			}
			r.From = append(r.From, plugin.Field)
		}
		return
	}
	// The following annotations may restrict access, and are not converted. They stay unread, so the framework makes the rule fail closed.
	// The loop only marks the rule as protected in accessFingerprint. Otherwise a public rule could take its requests.
	unconvertedAnnotations := []string{
		annotationPrefix + "snis", annotationPrefix + "override",
		"plugins.konghq.com", "configuration.konghq.com", // from early releases of Kong
	}
	for _, name := range unconvertedAnnotations {
		onService := r.service != nil && r.service.Annotation(name).Exists()
		if r.route.Source.Annotation(name).Exists() || onService {
			r.accessFingerprint += r.route.Source.String()
		}
	}
	r.rewritePath()
	r.applyProxySettings()
	r.applyPlugins()
	if len(r.proxy) > 0 {
		r.spec["proxy"] = r.proxy
	}
	source := r.route.Source
	policyNamespace := source.Namespace
	name := source.Name
	// A policy with authentication uses a Secret that collects the credentials of consumers from all namespaces. The route's owner must not be
	// able to read them. So the Secret is in the Gateway's namespace, and the policy must be there too.
	if r.spec["authenticate"] != nil {
		name = source.Namespace + "-" + name
		policyNamespace = r.Gateway("").Namespace
	}
	if len(r.spec) > 0 {
		r.Policies = append(r.Policies, r.PolicyIn(policyNamespace, source.Get("metadata.name"), name, r.spec))
	}
}

// All backends must have the same Kong annotations, because these become settings of the whole rule.
func (r *rule) findService() {
	var annotationsPerBackend []string // for each backend, its Kong annotations as one text
	for _, b := range r.BackendRefs {
		annotations := ""
		namespace := r.route.NamespaceOf(b.BackendObjectReference)
		service := r.Find("Service", namespace, string(b.Name))
		if service == nil {
			r.reportMissingService(namespace, string(b.Name))
		} else {
			r.service = cmp.Or(r.service, service)
			r.From = append(r.From, service.Get("metadata.name"))
			noteIgnored(service, routeAnnotations)
			for _, name := range service.Annotations(annotationPrefix) {
				annotations += fmt.Sprintln(service.Namespace, name, service.Annotation(name).Peek())
				// The conversion reads only the annotations of r.service. Those of the other Services must be the same, as the test after the loop
				// verifies, so they count as converted too.
				if service != r.service {
					service.Annotation(name).MarkConverted()
				}
			}
		}
		annotationsPerBackend = append(annotationsPerBackend, annotations)
	}
	if len(slices.Compact(annotationsPerBackend)) > 1 {
		r.failClosed(r.reportField, "its Services differ in their annotations for Kong; give them the same ones")
	}
}

// reportMissingService handles a Service that is not in the input, for example because a Helm chart creates it. Its annotations might
// reference plugins.
func (r *rule) reportMissingService(namespace, name string) {
	const remedy = "add the Service to the input, or read the cluster"
	for _, release := range r.ReleasesIn(namespace) {
		if strings.Contains(report.CompactJSON(release.Peek()), annotationPrefix+"plugins") {
			r.failClosed(r.reportField, "the input lacks Service %s, and %s may give it plugins that restrict access; %s", name, release, remedy)
			return
		}
	}
	// A global plugin does not count, because it applies whether or not the Service names it.
	allPlugins := append(r.Objects(kindPlugin), r.Objects(kindClusterPlugin)...)
	mayHaveRestrictingPlugin := slices.ContainsFunc(allPlugins, func(plugin *framework.Object) bool {
		isVisible := plugin.Namespace == "" || plugin.Namespace == namespace
		return isVisible && plugin.Labels["global"] != "true" && mayRestrict(plugin)
	})
	if mayHaveRestrictingPlugin && !r.ReadsCluster() { // in a cluster, a missing Service really does not exist
		r.reportField.Differs("the input lacks Service %s, whose annotations may name a plugin that restricts access; %s", name, remedy)
	} else {
		r.reportField.Note("the input lacks Service %s; if its annotations name plugins, add it and convert again", name)
	}
}

// rewritePath converts the annotations strip-path and path into a URLRewrite filter. With the prefix /shop and `path: /v2`, a request
// for /shop/cart becomes /v2/shop/cart, or /v2/cart with strip-path.
func (r *rule) rewritePath() {
	strip := r.annotation("strip-path").Bool()
	servicePath := strings.TrimSuffix(r.serviceAnnotation("path").Text(), "/")
	var match gatewayv1.HTTPRouteMatch
	if len(r.Matches) > 0 {
		match = r.Matches[0]
	}
	pathType, matchedPath := framework.PathOf(match)
	stripsSomething := strip && matchedPath != "/"
	changesPath := servicePath != "" || stripsSomething
	if !changesPath || r.HasFilter(gatewayv1.HTTPRouteFilterRequestRedirect) {
		return
	}
	replacement := servicePath
	if !strip {
		replacement += matchedPath
	}
	switch {
	case pathType == gatewayv1.PathMatchRegularExpression || r.Rewrite().Path != nil:
		r.failClosed(r.reportField,
			"strip-path and path are not converted with a regular expression or another rewrite; write a prefix and one URLRewrite")
	case pathType == gatewayv1.PathMatchExact:
		r.Rewrite().Path = framework.ReplacePath(cmp.Or(replacement, "/"))
	default:
		r.Rewrite().Path = framework.ReplacePrefix(cmp.Or(strings.TrimSuffix(replacement, "/"), "/"))
	}
}

func (r *rule) applyProxySettings() {
	// host-header only takes effect with preserve-host: false.
	host := r.serviceAnnotation("host-header").Text()
	preserve := r.annotation("preserve-host")
	if preserve.Exists() && !preserve.Bool() {
		if host == "" {
			preserve.Differs(
				"the pod gets the client's Host header instead of its own address; to change that, set a hostname in a URLRewrite filter")
		} else if !r.HasFilter(gatewayv1.HTTPRouteFilterRequestRedirect) {
			r.Rewrite().Hostname = new(gatewayv1.PreciseHostname(host))
		}
	}
	// headgate has one idle timeout for both directions, in whole seconds from 1 s to 24 h.
	idleMillis := max(r.serviceAnnotation("read-timeout").Int(), r.serviceAnnotation("write-timeout").Int())
	idle := time.Duration(idleMillis) * time.Millisecond
	if idle > 0 {
		rounded := max(idle.Round(time.Second), time.Second)
		r.proxy["idleTimeout"] = units.FormatDuration(min(rounded, 24*time.Hour))
	}
	if buffer := r.annotation("request-buffering"); buffer.Exists() {
		r.proxy["bufferRequests"] = buffer.Bool()
	}
	if retries := r.serviceAnnotation("retries"); retries.Int() > 0 {
		r.SetRetry(retries, retries.Int(), nil) // no status codes, so only failed connections are retried
	} else if retries.Exists() {
		retries.Differs("headgate's own settings for retries apply")
	}
	r.convertBackendProtocol()
}

func (r *rule) convertBackendProtocol() {
	field := r.serviceAnnotation("protocol")
	appProtocols := map[string]string{"https": "https", "grpc": "kubernetes.io/h2c"}
	appProtocol := appProtocols[field.Text()]
	isPlainHTTP := !field.Exists() || field.Text() == "http"
	if appProtocol == "" && !isPlainHTTP {
		field.FailClosed("only http, https and grpc are converted; give the Service an appProtocol and a BackendTLSPolicy")
	}
	for _, b := range r.BackendRefs {
		if appProtocol != "" && b.Port != nil {
			r.RequestAppProtocol(field, r.route.NamespaceOf(b.BackendObjectReference), string(b.Name), int(*b.Port), appProtocol)
		}
	}
}
