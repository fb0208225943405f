package ingressnginx

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"headgate/config"
	"headgate/gateway/annotations"
	"headgate/gateway/compose"
	filters "headgate/gateway/filter/all"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/migrate/netpol"
	"headgate/migrate/report"
)

// comparison finds the cases in which headgate serves an Ingress differently from ingress-nginx. These Ingresses are valid for
// headgate, so its usual validation does not report them.
type comparison struct {
	*migration
	headgateHosts map[string]model.Host
	existingPaths map[hostAndPath]bool // the host and path of every rule of every Ingress
	// snippetIngressesByHost has, for each host, the Ingresses whose server-snippet ingress-nginx runs.
	snippetIngressesByHost map[string][]snapshot.Key
	slicesByService        map[snapshot.Key][]*snapshot.EndpointSlice
	// rejectedAnnotations lists the annotations above the controller's annotations-risk-level. ingress-nginx ignores an Ingress that uses
	// any of them.
	rejectedAnnotations []string
}

type hostAndPath struct{ host, path string }

func (m *migration) newComparison(ingresses []*snapshot.Ingress, result *compose.Result) *comparison {
	c := &comparison{
		migration:              m,
		headgateHosts:          map[string]model.Host{},
		existingPaths:          map[hostAndPath]bool{},
		snippetIngressesByHost: map[string][]snapshot.Key{},
		slicesByService:        map[snapshot.Key][]*snapshot.EndpointSlice{},
		rejectedAnnotations:    m.riskyAnnotations(),
	}
	for _, host := range result.Model.Hosts {
		if m.class == nil || string(host.Class) == m.class.Name {
			c.headgateHosts[string(host.Name)] = *host
		}
	}
	for _, ing := range ingresses {
		for host, path := range ingressPaths(ing) {
			c.existingPaths[hostAndPath{host, path.Path}] = true
		}
		// Count a server-snippet only if ingress-nginx runs it. If the controller runs no snippets, the migration has set IgnoreSnippets.
		if m.annotation(ing, "server-snippet") != "" && m.effective.Snippets != config.IgnoreSnippets {
			for _, host := range ingressHosts(ing) {
				c.snippetIngressesByHost[host] = append(c.snippetIngressesByHost[host], ing.Key)
			}
		}
	}
	for slice := range m.objects.EndpointSlices.All() {
		c.slicesByService[slice.Service] = append(c.slicesByService[slice.Service], slice)
	}
	return c
}

// annotations-risk-level defaults to High since ingress-nginx 1.12. Earlier versions default to Critical, which allows all annotations.
func (m *migration) riskyAnnotations() (names []string) {
	const defaultHighSinceMinor = 12
	level := m.configMapValue("annotations-risk-level")
	if level == "" {
		// Assume no limit if the ConfigMap is missing from the input, or if the version is older or unknown.
		if !m.isConfigMapKnown() || !m.controller.minorVersionAtLeast(defaultHighSinceMinor) {
			return nil
		}
		level = string(annotations.High)
	}
	risks := []annotations.Risk{annotations.Low, annotations.Medium, annotations.High, annotations.Critical}
	// An unknown level gives -1, which becomes the index of Low.
	levelIndex := slices.IndexFunc(risks, func(r annotations.Risk) bool { return strings.EqualFold(string(r), level) })
	maxAllowedRisk := max(0, levelIndex)
	for _, a := range filters.Annotations() {
		// Every annotation of ingress-nginx has a note on its compatibility. Annotations without one exist only in headgate.
		_, existsInIngressNginx := m.CompatibilityNote(a.Name)
		if existsInIngressNginx && slices.Index(risks, a.Risk) > maxAllowedRisk {
			names = append(names, a.Name)
		}
	}
	return names
}

func ingressPaths(ing *snapshot.Ingress) iter.Seq2[string, networkingv1.HTTPIngressPath] {
	return func(yield func(string, networkingv1.HTTPIngressPath) bool) {
		for _, rule := range ing.Spec.Rules {
			if rule.HTTP == nil {
				continue
			}
			for _, path := range rule.HTTP.Paths {
				if !yield(rule.Host, path) {
					return
				}
			}
		}
	}
}

func ingressHosts(ing *snapshot.Ingress) []string {
	var all []string
	for _, rule := range ing.Spec.Rules {
		if rule.Host != "" {
			all = append(all, rule.Host)
		}
	}
	return sortedUnique(all)
}

func ingressBackends(ing *snapshot.Ingress) []networkingv1.IngressServiceBackend {
	var all []networkingv1.IngressServiceBackend
	add := func(b *networkingv1.IngressBackend) {
		if b != nil && b.Service != nil && !slices.Contains(all, *b.Service) {
			all = append(all, *b.Service)
		}
	}
	add(ing.Spec.DefaultBackend)
	for _, path := range ingressPaths(ing) {
		add(&path.Backend)
	}
	return all
}

func newDifference(format string, args ...any) Finding {
	return Finding{Level: Different, Message: fmt.Sprintf(format, args...)}
}

func (c *comparison) differences(ing *snapshot.Ingress) []Finding {
	return slices.Concat(c.pathDifferences(ing), c.hostDifferences(ing), c.annotationDifferences(ing), c.backendDifferences(ing))
}

func (c *comparison) pathDifferences(ing *snapshot.Ingress) (findings []Finding) {
	for host, path := range ingressPaths(ing) {
		exact := path.PathType != nil && *path.PathType == networkingv1.PathTypeExact
		withoutSlash, hasTrailingSlash := strings.CutSuffix(path.Path, "/")
		// ingress-nginx redirects a request for /a to a rule's path /a/, unless the host uses regular expressions or has a rule for /a.
		isDirectory := hasTrailingSlash && withoutSlash != ""
		hasRuleWithoutSlash := c.existingPaths[hostAndPath{host, withoutSlash}]
		nginxRedirects := isDirectory && !c.headgateHosts[host].Regex && !hasRuleWithoutSlash
		rewritesToItself := path.Path != "" && path.Path == c.annotation(ing, "rewrite-target")
		switch {
		case nginxRedirects:
			headgateBehavior := "serves it without a redirect, which can break relative links"
			if exact {
				headgateBehavior = "does not send it to this rule"
			}
			findings = append(findings,
				newDifference("ingress-nginx redirects %s to %s; headgate %s", problem.Quote(withoutSlash), problem.Quote(path.Path), headgateBehavior))
		case rewritesToItself && !hasTrailingSlash && !exact:
			findings = append(findings,
				newDifference("rewrite-target equals the path %s, so ingress-nginx drops the rest of the request's path, but headgate keeps it; "+
					"without the annotation, both keep it", problem.Quote(path.Path)))
		}
	}
	return findings
}

func (c *comparison) hostDifferences(ing *snapshot.Ingress) (findings []Finding) {
	for _, host := range ingressHosts(ing) {
		_, parentDomain, _ := strings.Cut(host, ".")
		builtHost, built := c.headgateHosts[host]
		// Suppose that shop.example.com has no certificate, and *.example.com has one. ingress-nginx then uses the wildcard's certificate.
		// headgate does so only if both hosts are in the same namespace. So if the host is left without TLS here, the namespaces differ.
		lacksTLS := built && !builtHost.TLS && builtHost.Certificate == ""
		wildcardHasTLS := c.headgateHosts["*."+parentDomain].TLS
		if lacksTLS && wildcardHasTLS {
			findings = append(findings,
				newDifference("ingress-nginx serves %s with the certificate of *.%s and redirects it to HTTPS, "+
					"but headgate does not share these across namespaces; copy the Secret into this namespace, and add spec.tls", host, parentDomain))
		}
		// In ingress-nginx, the server-snippet of one Ingress applies to the whole host, including the paths of other Ingresses.
		hasOwnSnippet := slices.Contains(c.snippetIngressesByHost[host], ing.Key)
		if !hasOwnSnippet {
			for _, other := range c.snippetIngressesByHost[host] {
				findings = append(findings, newDifference(
					"the server-snippet of Ingress %s also covers these paths of %s in ingress-nginx, but not in headgate; "+
						"copy its restrictions and headers into a configuration-snippet here", other, host))
			}
		}
	}
	if ing.Spec.DefaultBackend != nil && c.controller.flagEnabled("disable-catch-all") {
		findings = append(findings, newDifference("ingress-nginx ignores it because of --disable-catch-all; headgate serves it"))
	}
	return findings
}

func (c *comparison) annotationDifferences(ing *snapshot.Ingress) (findings []Finding) {
	hasAnyAnnotation := func(names ...string) bool {
		return slices.ContainsFunc(names, func(name string) bool { return c.annotation(ing, name) != "" })
	}
	if at := slices.IndexFunc(c.rejectedAnnotations, func(name string) bool { return hasAnyAnnotation(name) }); at >= 0 {
		findings = append(findings, newDifference("ingress-nginx ignores the whole Ingress, because %s is above its annotations-risk-level; "+
			"headgate has no such limit, so delete the Ingress if it must stay unreachable", c.rejectedAnnotations[at]))
	}
	if isTrue(c.annotation(ing, "ssl-passthrough")) && !c.controller.flagEnabled("enable-ssl-passthrough") {
		f := newDifference("ingress-nginx ends TLS itself, because it lacks --enable-ssl-passthrough; headgate passes TLS through; " +
			"remove the annotation to keep today's behaviour")
		f.Lines = []string{report.Kubectl(ing.Namespace, "annotate", "ingress", ing.Name, c.fullAnnotationName("ssl-passthrough")+"-")}
		findings = append(findings, f)
	}
	target := c.annotation(ing, "rewrite-target")
	targetIsURL := strings.HasPrefix(target, "http://") || strings.HasPrefix(target, "https://")
	if hasAnyAnnotation("auth-type", "auth-url") && targetIsURL {
		findings = append(findings,
			newDifference("ingress-nginx redirects to the URL of rewrite-target before it authenticates; headgate authenticates first"))
	}
	hasCustomErrors := hasAnyAnnotation("custom-http-errors") || len(c.effective.IngressDefaults.CustomHTTPErrors) > 0
	if hasAnyAnnotation("auth-signin") && hasCustomErrors {
		findings = append(findings,
			newDifference("with custom-http-errors, ingress-nginx also redirects to auth-signin when the pod returns 401; "+
				"headgate redirects only when the authentication server does"))
	}
	// If ingress-nginx sees node IPs instead of client IPs today, the ranges may have been written for the nodes.
	if c.hidesClientIPs() && hasAnyAnnotation("allowlist-source-range", "whitelist-source-range", "denylist-source-range") {
		findings = append(findings,
			newDifference("today its source ranges usually see node IPs (externalTrafficPolicy: Cluster), but in headgate they see client IPs; "+
				"check that they list the clients' networks"))
	}
	return findings
}

func (c *comparison) backendDifferences(ing *snapshot.Ingress) (findings []Finding) {
	for _, backend := range ingressBackends(ing) {
		key := snapshot.Key{Namespace: ing.Namespace, Name: backend.Name}
		service, exists := c.input.objects["Service"][key].(*snapshot.Service)
		// With files as input, check the network policies even for a missing Service, because a Helm chart may create it.
		if exists || !c.input.fromCluster {
			port := netpol.Port{Number: backend.Port.Number, Name: backend.Port.Name}
			findings = append(findings, c.input.networkPolicies.Review(key, port)...)
		}
		if !exists {
			continue
		}
		if service.Type == snapshot.ServiceExternalName && c.controller.flagEnabled("disable-svc-external-name") {
			findings = append(findings,
				newDifference("ingress-nginx refuses Service %s because of --disable-svc-external-name; headgate sends requests to its external name",
					key))
		}
		if name, missing := c.missingEndpointPort(service, backend.Port); missing {
			findings = append(findings, Finding{Level: NotServed,
				Message: fmt.Sprintf(
					"no EndpointSlice of Service %s has the Service's port name %q, so headgate returns 503; give both ports the same name", key, name),
				Lines: []string{report.Kubectl(key.Namespace, "edit", "endpointslice", c.slicesByService[key][0].Name)}})
		}
	}
	return findings
}

// missingEndpointPort checks a Service without a selector, whose EndpointSlices are written by hand. It returns the name of the Service
// port, and whether all those EndpointSlices lack a port of that name. ingress-nginx then still matches the ports by number, but headgate
// matches them only by name.
func (c *comparison) missingEndpointPort(s *snapshot.Service, port networkingv1.ServiceBackendPort) (name string, missing bool) {
	at := slices.IndexFunc(s.Ports, func(p snapshot.ServicePort) bool {
		sameName := port.Name != "" && p.Name == port.Name
		return sameName || int32(p.Number) == port.Number
	})
	if at < 0 || s.HasSelector || len(c.slicesByService[s.Key]) == 0 {
		return "", false
	}
	name = s.Ports[at].Name
	someSliceHasName := slices.ContainsFunc(c.slicesByService[s.Key], func(slice *snapshot.EndpointSlice) bool {
		return slices.ContainsFunc(slice.Ports, func(p snapshot.EndpointPort) bool { return p.Name == name })
	})
	return name, !someSliceHasName
}
