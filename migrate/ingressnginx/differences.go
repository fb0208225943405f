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
	// builtHosts holds the virtual hosts that headgate would serve, by hostname.
	built map[string]model.Host
	paths map[[2]string]bool // host and path of every rule
	// serverSnippets has, for each host, the Ingresses whose server-snippet ingress-nginx runs.
	serverSnippets map[string][]snapshot.Key
	endpoints      map[snapshot.Key][]*snapshot.EndpointSlice
	// risky lists the annotations above the controller's annotations-risk-level. ingress-nginx ignores an Ingress that uses any of them.
	risky []string
}

func (m *migration) newComparison(listed []*snapshot.Ingress, result *compose.Result) *comparison {
	c := &comparison{m, map[string]model.Host{}, map[[2]string]bool{}, map[string][]snapshot.Key{}, map[snapshot.Key][]*snapshot.EndpointSlice{}, m.riskyAnnotations()}
	for _, host := range result.Model.Hosts {
		if m.class == nil || string(host.Class) == m.class.Name {
			c.built[string(host.Name)] = *host
		}
	}
	for _, ing := range listed {
		for host, path := range paths(ing) {
			c.paths[[2]string{host, path.Path}] = true
		}
		if m.annotation(ing, "server-snippet") != "" && m.effective.Snippets != config.IgnoreSnippets {
			for _, host := range hosts(ing) {
				c.serverSnippets[host] = append(c.serverSnippets[host], ing.Key)
			}
		}
	}
	for slice := range m.all.EndpointSlices.All() {
		c.endpoints[slice.Service] = append(c.endpoints[slice.Service], slice)
	}
	return c
}

// riskyAnnotations returns the annotations whose risk exceeds the setting annotations-risk-level. The setting defaults to High since
// ingress-nginx 1.12. Earlier versions default to Critical, which allows all annotations. An unknown level counts as Low.
func (m *migration) riskyAnnotations() (names []string) {
	const highSince = 12
	level := m.setting("annotations-risk-level")
	if level == "" {
		if !m.knowsSettings() || !m.old.atLeast(highSince) {
			return nil
		}
		level = string(annotations.High)
	}
	risks := []annotations.Risk{annotations.Low, annotations.Medium, annotations.High, annotations.Critical}
	most := max(0, slices.IndexFunc(risks, func(r annotations.Risk) bool { return strings.EqualFold(string(r), level) }))
	for _, a := range filters.Annotations() {
		if _, known := m.Difference(a.Name); known && slices.Index(risks, a.Risk) > most {
			names = append(names, a.Name)
		}
	}
	return names
}

// ingressPaths yields the hostname and path of every rule of an Ingress.
func paths(ing *snapshot.Ingress) iter.Seq2[string, networkingv1.HTTPIngressPath] {
	return func(yield func(string, networkingv1.HTTPIngressPath) bool) {
		for _, rule := range ing.Spec.Rules {
			for i := 0; rule.HTTP != nil && i < len(rule.HTTP.Paths); i++ {
				if !yield(rule.Host, rule.HTTP.Paths[i]) {
					return
				}
			}
		}
	}
}

func hosts(ing *snapshot.Ingress) []string {
	var all []string
	for _, rule := range ing.Spec.Rules {
		if rule.Host != "" {
			all = append(all, rule.Host)
		}
	}
	return unique(all)
}

func backends(ing *snapshot.Ingress) []networkingv1.IngressServiceBackend {
	var all []networkingv1.IngressServiceBackend
	add := func(b *networkingv1.IngressBackend) {
		if b != nil && b.Service != nil && !slices.Contains(all, *b.Service) {
			all = append(all, *b.Service)
		}
	}
	add(ing.Spec.DefaultBackend)
	for _, path := range paths(ing) {
		add(&path.Backend)
	}
	return all
}

func different(format string, args ...any) Finding {
	return Finding{Level: Different, Message: fmt.Sprintf(format, args...)}
}

func (c *comparison) differences(ing *snapshot.Ingress) []Finding {
	return slices.Concat(c.ofPaths(ing), c.ofHosts(ing), c.ofAnnotations(ing), c.ofBackends(ing))
}

func (c *comparison) ofPaths(ing *snapshot.Ingress) (findings []Finding) {
	for host, path := range paths(ing) {
		exact := path.PathType != nil && *path.PathType == networkingv1.PathTypeExact
		bare, slash := strings.CutSuffix(path.Path, "/")
		switch {
		case slash && bare != "" && !c.built[host].Regex && !c.paths[[2]string{host, bare}]:
			instead := "serves it without a redirect, which can break relative links"
			if exact {
				instead = "does not send it to this rule"
			}
			findings = append(findings, different("ingress-nginx redirects %s to %s; headgate %s", problem.Quote(bare), problem.Quote(path.Path), instead))
		case !slash && !exact && path.Path != "" && path.Path == c.annotation(ing, "rewrite-target"):
			findings = append(findings, different("rewrite-target equals the path %s, so ingress-nginx cuts off what follows it, and headgate does not; "+
				"without the annotation neither does", problem.Quote(path.Path)))
		}
	}
	return findings
}

func (c *comparison) ofHosts(ing *snapshot.Ingress) (findings []Finding) {
	for _, host := range hosts(ing) {
		_, parent, _ := strings.Cut(host, ".")
		if own, built := c.built[host]; built && !own.TLS && own.Certificate == "" && c.built["*."+parent].TLS {
			findings = append(findings, different("ingress-nginx gives %s the certificate of *.%s, and its redirect to https; headgate does not across namespaces; "+
				"copy the Secret into this one, and add spec.tls", host, parent))
		}
		for _, other := range c.serverSnippets[host] {
			if !slices.Contains(c.serverSnippets[host], ing.Key) {
				findings = append(findings, different(
					"the server-snippet of Ingress %s also covers these paths of %s in ingress-nginx, but not in headgate; copy its restrictions and headers into a configuration-snippet here", other, host))
			}
		}
	}
	if ing.Spec.DefaultBackend != nil && c.old.on("disable-catch-all") {
		findings = append(findings, different("ingress-nginx ignores it because of --disable-catch-all; headgate serves it"))
	}
	return findings
}

func (c *comparison) ofAnnotations(ing *snapshot.Ingress) (findings []Finding) {
	has := func(names ...string) bool {
		return slices.ContainsFunc(names, func(name string) bool { return c.annotation(ing, name) != "" })
	}
	if at := slices.IndexFunc(c.risky, func(name string) bool { return has(name) }); at >= 0 {
		findings = append(findings, different("ingress-nginx ignores the whole Ingress, because %s is above its annotations-risk-level; "+
			"headgate has no such limit, so delete the Ingress if it must stay unreachable", c.risky[at]))
	}
	if isTrue(c.annotation(ing, "ssl-passthrough")) && !c.old.on("enable-ssl-passthrough") {
		f := different("ingress-nginx ends TLS itself, because it lacks --enable-ssl-passthrough; headgate passes TLS through; remove the annotation to keep today's behaviour")
		f.Lines = []string{report.Kubectl(ing.Namespace, "annotate", "ingress", ing.Name, c.prefixed("ssl-passthrough")+"-")}
		findings = append(findings, f)
	}
	if target := c.annotation(ing, "rewrite-target"); has("auth-type", "auth-url") && (strings.HasPrefix(target, "http://") || strings.HasPrefix(target, "https://")) {
		findings = append(findings, different("ingress-nginx redirects to the URL of rewrite-target before it authenticates; headgate authenticates first"))
	}
	if has("auth-signin") && (has("custom-http-errors") || len(c.effective.IngressDefaults.CustomHTTPErrors) > 0) {
		findings = append(findings, different("beside custom-http-errors, ingress-nginx also redirects to auth-signin when the backend answers 401; headgate does so only for the authentication server"))
	}
	if c.hidesClients() && has("allowlist-source-range", "whitelist-source-range", "denylist-source-range") {
		findings = append(findings, different("its source ranges usually meet the addresses of nodes today (externalTrafficPolicy: Cluster), and those of clients in headgate; check that they name the clients"))
	}
	return findings
}

func (c *comparison) ofBackends(ing *snapshot.Ingress) (findings []Finding) {
	for _, backend := range backends(ing) {
		key := snapshot.Key{Namespace: ing.Namespace, Name: backend.Name}
		service, exists := c.in.objects["Service"][key].(*snapshot.Service)
		// If the input comes from files, a missing Service may still exist, because Helm charts create Services. Check its network policies
		// anyway.
		if exists || !c.in.live {
			port := netpol.Port{Number: backend.Port.Number, Name: backend.Port.Name}
			findings = append(findings, c.in.policies.Review(key, port)...)
		}
		if !exists {
			continue
		}
		if service.Type == snapshot.ServiceExternalName && c.old.on("disable-svc-external-name") {
			findings = append(findings, different("ingress-nginx refuses Service %s because of --disable-svc-external-name; headgate sends requests to its external name", key))
		}
		if name, lacks := c.lacksPort(service, backend.Port); lacks {
			findings = append(findings, Finding{Level: NotServed,
				Message: fmt.Sprintf("no EndpointSlice of Service %s has a port named %q, as the Service has; headgate answers 503; give both ports the same name", key, name),
				Lines:   []string{report.Kubectl(key.Namespace, "edit", "endpointslice", c.endpoints[key][0].Name)}})
		}
	}
	return findings
}

// missingEndpointPort detects a Service without a selector whose manually written EndpointSlices lack the name of the Service port.
// ingress-nginx still matches such ports by number, but headgate matches them only by name.
func (c *comparison) lacksPort(s *snapshot.Service, port networkingv1.ServiceBackendPort) (name string, lacks bool) {
	at := slices.IndexFunc(s.Ports, func(p snapshot.ServicePort) bool {
		return port.Name != "" && p.Name == port.Name || int32(p.Number) == port.Number
	})
	if at < 0 || s.HasSelector || len(c.endpoints[s.Key]) == 0 {
		return "", false
	}
	name = s.Ports[at].Name
	return name, !slices.ContainsFunc(c.endpoints[s.Key], func(slice *snapshot.EndpointSlice) bool {
		return slices.ContainsFunc(slice.Ports, func(p snapshot.EndpointPort) bool { return p.Name == name })
	})
}
