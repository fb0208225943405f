package kong

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/cmd/headgate/migrate/frame"
)

const found, upgradeRequired = 302, 426

// matchIngress gives the rules of an Ingress the matches that Kong makes of its paths and annotations.
func matchIngress(r *frame.Route) {
	o := r.Source
	marker, headers := cmp.Or(o.Annotation(prefix+"regex-prefix").Text(), "/~"), headerMatches(o)
	closeLostPatterns(r, marker)
	if len(r.Hostnames) > 0 {
		r.Hostnames = append(r.Hostnames, list(o.Annotation(prefix+"host-aliases").Text())...)
	}
	for _, rule := range r.Rules {
		match := rule.Matches[0]
		if pattern, is := strings.CutPrefix(rule.From[0].Key("path").Text(), marker); is && comparesStrings(rule) {
			match = frame.Regex("(?:" + pattern + ").*") // Kong anchors only the start
		}
		match.Headers, rule.Matches = headers, nil
		for _, method := range list(strings.ToUpper(o.Annotation(prefix + "methods").Text())) {
			match.Method = new(gatewayv1.HTTPMethod(method))
			rule.Matches = append(rule.Matches, match)
		}
		if rule.Matches == nil {
			rule.Matches = []gatewayv1.HTTPRouteMatch{match}
		}
	}
}

// closeLostPatterns adds a closed rule for each regular expression that was left out because no plain path can look like it.
func closeLostPatterns(r *frame.Route, marker string) {
	for _, entry := range r.Source.Get("spec.rules").Items() {
		for _, at := range entry.Get("http.paths").Items() {
			if peek(entry.Key("host")) == strings.Join(r.Hostnames, "") && strings.HasPrefix(peek(at.Key("path")), marker) &&
				!slices.ContainsFunc(r.Rules, func(rule *frame.Rule) bool { return rule.From[0].Path() == at.Path() }) {
				at.Close("a regular expression with an element that is empty or only dots is not converted; write .{1} for a dot")
				r.Rules = append(r.Rules, &frame.Rule{From: []frame.Field{at}, HTTPRouteRule: gatewayv1.HTTPRouteRule{Matches: []gatewayv1.HTTPRouteMatch{frame.Prefix("/")}}})
			}
		}
	}
}

func comparesStrings(rule *frame.Rule) bool {
	kind := rule.From[0].Key("pathType").Text()
	return kind != "Prefix" && kind != "Exact"
}

// headerMatches admits any of the values of a header, in any case.
func headerMatches(o *frame.Object) (all []gatewayv1.HTTPHeaderMatch) {
	separator := cmp.Or(o.Annotation(prefix+"headers-separator").Text(), ",")
	for _, name := range o.Annotations(prefix + "headers.") {
		values := strings.Split(o.Annotation(name).Text(), separator)
		for i, value := range values {
			values[i] = regexp.QuoteMeta(strings.TrimSpace(value))
			if pattern, is := strings.CutPrefix(value, "~*"); is && len(values) == 1 {
				values[i] = ".*(?:" + pattern + ").*"
			}
		}
		all = append(all, gatewayv1.HTTPHeaderMatch{
			Type: new(gatewayv1.HeaderMatchRegularExpression), Name: gatewayv1.HTTPHeaderName(strings.TrimPrefix(name, prefix+"headers.")),
			Value: "(?i)(?:" + strings.Join(values, "|") + ")",
		})
	}
	return all
}

// keepPrecedence keeps the requests of an Ingress from falling to a rule with other checks. Kong compares ImplementationSpecific paths
// as strings, and ranks methods and headers above the length of a path.
func (c *converter) keepPrecedence(rules []*rule) {
	rules = slices.DeleteFunc(rules, func(r *rule) bool { return r.route.Source.Kind != "Ingress" })
	for _, r := range rules {
		own, others := r.stringPrefix(), []frame.StringPrefix{}
		for _, other := range rules {
			if !sharesHost(r.route, other.route) {
				continue
			}
			p := other.stringPrefix()
			if others = append(others, p); other.conditions() > r.conditions() && p.Checks != "" && p.Checks != own.Checks &&
				p.Path != own.Path && strings.HasPrefix(own.Path, p.Path) {
				r.at.Close("Kong prefers %s for its methods or headers, and it restricts access; Gateway API prefers this longer path", other.route.Source)
			}
		}
		if comparesStrings(r.Rule) && *r.Matches[0].Path.Type == gatewayv1.PathMatchPathPrefix {
			r.route.Rules = append(r.route.Rules, c.WithContinuation(r.Rule, own, others)[1:]...)
		}
	}
}

func (r *rule) stringPrefix() frame.StringPrefix {
	return frame.StringPrefix{Path: cmp.Or(r.at.Key("path").Text(), "/"), Checks: r.checks, Conditional: r.conditions() > 0}
}

func (r *rule) conditions() int {
	return len(r.Matches[0].Headers) + min(1, len(list(r.annotation("methods").Text())))
}

// sharesHost reports whether the requests of a route may fall to another one.
func sharesHost(r, other *frame.Route) bool {
	return len(other.Hostnames) == 0 || slices.ContainsFunc(other.Hostnames, func(wider string) bool {
		return slices.ContainsFunc(r.Hostnames, func(host string) bool {
			return host == wider || strings.HasPrefix(wider, "*") && strings.HasSuffix(host, wider[1:])
		})
	})
}

// shareTLS serves an Ingress over https if another has a certificate for its host, as Kong does. That one would get its requests otherwise.
func shareTLS(routes []*frame.Route) {
	secure := slices.DeleteFunc(slices.Clone(routes), func(r *frame.Route) bool { return !slices.ContainsFunc(r.On, frame.Listener.IsHTTPS) })
	for _, r := range routes {
		at := slices.IndexFunc(secure, func(other *frame.Route) bool { return sharesHost(r, other) })
		if at >= 0 && len(r.On) == 1 {
			r.On = append(r.On, secure[at].On[1])
		}
	}
}

// limitProtocols takes a route off the listeners that it does not accept.
func (c *converter) limitProtocols(r *frame.Route) {
	if !r.HTTP() {
		return
	}
	field := r.Source.Annotation(prefix + "protocols")
	names, status := list(field.Text()), cmp.Or(r.Source.Annotation(prefix+"https-redirect-status-code").Int(), upgradeRequired)
	if r.Source.Annotation("ingress.kubernetes.io/force-ssl-redirect").Bool() {
		if names = []string{"https"}; status == upgradeRequired {
			status = found
		}
	}
	plain, secure := slices.Contains(names, "http") || slices.Contains(names, "grpc"), slices.Contains(names, "https") || slices.Contains(names, "grpcs")
	switch {
	case len(names) == 0 || plain && secure:
	case secure:
		c.requireHTTPS(r, field, status)
	case plain && len(r.On) > 0:
		r.On = r.On[:1]
	default:
		field.Close("a route is served on all listeners that it names; name only those for these protocols, and remove the annotation")
	}
}

func (c *converter) requireHTTPS(r *frame.Route, field frame.Field, status int) {
	to := &frame.Route{Source: r.Source, Name: cmp.Or(r.Name, r.Source.Name) + "-to-https", Hostnames: r.Hostnames}
	if len(r.On) > 0 {
		to.On, r.On = r.On[:1], append(slices.Clone(r.On), frame.HTTPS("", ""))[1:2]
	}
	parents, gateways := r.Parents, r.Gateways
	if r.Kind == "GRPCRoute" || slices.ContainsFunc(parents, func(ref gatewayv1.ParentReference) bool { return ref.Kind != nil && *ref.Kind != "Gateway" }) {
		field.Close("it is not converted for gRPC and ListenerSets; name only HTTPS listeners, and remove the annotation")
		return
	}
	r.Parents, r.Gateways = nil, nil
	for i, ref := range parents {
		for _, l := range gateways[i].Spec.Listeners {
			side := map[gatewayv1.ProtocolType]*frame.Route{gatewayv1.HTTPProtocolType: to, gatewayv1.HTTPSProtocolType: r}[l.Protocol]
			if one := ref; side != nil && *cmp.Or(ref.SectionName, &l.Name) == l.Name && *cmp.Or(ref.Port, &l.Port) == l.Port {
				one.SectionName = &l.Name
				side.Parents, side.Gateways = append(side.Parents, one), append(side.Gateways, gateways[i])
			}
		}
	}
	for _, rule := range r.Rules {
		answer := &frame.Rule{HTTPRouteRule: gatewayv1.HTTPRouteRule{Matches: rule.Matches}}
		if to.Rules = append(to.Rules, answer); status != upgradeRequired {
			answer.Filters = []gatewayv1.HTTPRouteFilter{frame.ToHTTPS(status)}
			continue
		}
		spec := frame.Map{"respond": message(status, "Please use HTTPS protocol")}
		answer.Policies = []*frame.Policy{c.Policy(r.Source.Get("metadata.name"), "https-only", spec)}
	}
	c.AddRoute(to)
}
