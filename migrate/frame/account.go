package frame

import (
	"cmp"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/report"
)

var indexes = regexp.MustCompile(`\[\d+\]`)

// tuned returns the paths of an object that restrict no access.
func (c *Conversion) tuned(o *Object) (paths []string) {
	if k := c.kindOf(o); k != nil {
		paths = slices.Clone(k.Tunes)
	}
	for _, name := range o.Annotations("") {
		if slices.ContainsFunc(c.product.Tunes, func(known string) bool {
			start, open := strings.CutSuffix(known, "*")
			return name == known || open && strings.HasPrefix(name, start)
		}) {
			paths = append(paths, o.Annotation(name).path)
		}
	}
	return paths
}

// listUnread makes a finding of each field that nobody has read, and decides which of them close.
func (c *Conversion) listUnread(o *Object) {
	tuned, source := c.tuned(o), c.owners[o] == c || c.kindOf(o) != nil
	var walk func(f Field)
	walk = func(f Field) {
		path, parts := indexes.ReplaceAllString(f.path, ""), f.Items()
		for _, name := range f.Keys() {
			parts = append(parts, f.Key(name))
		}
		_, isMap := f.value.(Map)
		_, isList := f.value.([]any)
		mixed := slices.ContainsFunc(tuned, func(t string) bool { return t != path && below(t, path) })
		switch {
		case o.used[f.path] || f.value == nil || f.value == "" || isList && len(parts) == 0:
		case (isMap || isList) && (o.entered[f.path] || mixed || f.path == "spec"):
			for _, part := range parts {
				walk(part)
			}
		default:
			f.say(undecided, "it is not converted")
		}
	}
	for _, name := range o.Keys() {
		if source && !o.used[""] && !slices.Contains([]string{"apiVersion", "kind", "metadata", "status"}, name) {
			walk(o.Key(name))
		}
	}
	for _, name := range o.Annotations("") {
		switch f, other := o.Annotation(name), productOf(name); {
		case hasPrefix(name, c.product.Annotations):
			walk(f)
		case other == nil || !source || o.Kind == "Gateway" || o.used[f.path] || f.text() == "":
		case other.Has(other.Annotations, name) || other.Has(other.Snippets, name):
			f.Close("it is for %s, may restrict access, and is not converted", other.Name)
		default:
			f.Note("it is for %s, and is left out", other.Name)
		}
	}
	for _, f := range o.findings {
		if f.level != undecided {
			continue
		}
		if f.level = report.Different; !slices.ContainsFunc(tuned, func(t string) bool { return below(indexes.ReplaceAllString(f.at.path, ""), t) }) {
			f.level, f.message = report.Closed, f.message+", and may restrict access"
		}
	}
}

// checkRules adds the annotations of backends to From, and closes what cannot be written.
func (c *Conversion) checkRules(r *Route) {
	for _, rule := range r.Rules {
		at := r.Source.Get("metadata.name")
		if len(rule.From) > 0 && rule.From[0].object == r.Source {
			at = rule.From[0].Key("backendRefs")
		}
		for _, e := range rule.Extensions {
			if !r.Source.used[e.Field.path] {
				e.Field.Close("the filter %s %s is not converted, and may restrict access", e.Kind, e.Name)
			}
		}
		for _, b := range rule.BackendRefs {
			if !isService(&b.BackendObjectReference) {
				at.Close("the backend %s is not a Service", b.Name)
				continue
			}
			key := serviceOf(r, &b.BackendObjectReference)
			if b.Port == nil {
				at.Close("the backend %s has no port", b.Name)
			} else if *b.Port < 0 || *b.Port > math.MaxUint16 {
				at.Close("the backend %s has the port %d; write 1 to 65535", b.Name, *b.Port)
			}
			if service := c.Find("Service", key.Namespace, key.Name); service != nil {
				for _, name := range service.Annotations("") {
					if hasPrefix(name, c.product.Annotations) {
						rule.From = append(rule.From, service.Annotation(name))
					}
				}
			}
		}
		if !r.HTTP() && slices.ContainsFunc(slices.Concat(r.Policies, rule.Policies), (*Policy).checks) {
			at.Close("an EdgePolicy checks only requests, and this is a %s", r.Kind)
		}
	}
}

// checks reports whether the policy may refuse a client.
func (p *Policy) checks() bool {
	return slices.ContainsFunc(strings.Fields("clients maintenance authenticate allow plugins"), func(block string) bool { return p.Spec[block] != nil })
}

// guards reports whether a rule may refuse a client.
func (r *Route) guards(rule *Rule) bool {
	return rule.closed || rule.Has(gatewayv1.HTTPRouteFilterExternalAuth) || slices.ContainsFunc(slices.Concat(r.Policies, rule.Policies), (*Policy).checks)
}

func (r *Route) fields() []Field { return append(slices.Clone(r.From), fieldsOf(r.Policies)...) }

func (r *Rule) fields() []Field { return append(slices.Clone(r.From), fieldsOf(r.Policies)...) }

func (g *Gateway) fields() []Field { return append(slices.Clone(g.From), fieldsOf(g.Policies)...) }

// reaching returns the findings within some fields. One above a field reaches it too, and so does one on a whole object.
func reaching(fields []Field) (all []*finding) {
	for _, from := range fields {
		if from.object == nil {
			continue
		}
		for _, f := range from.object.findings {
			if from.contains(f.at) || f.at.contains(from) || f.at.path == "metadata.name" {
				all = append(all, f)
			}
		}
	}
	return all
}

// account lists what nobody has read, closes the rules that this reaches, and gives each source its findings.
func (c *Conversion) account() {
	reached, bySource := map[*Object]bool{}, map[*Object][]*Route{}
	for _, r := range c.routes {
		r.From = slices.Concat(r.From, c.unknown)
		c.checkRules(r)
		c.owners[r.Source], bySource[r.Source] = c, append(bySource[r.Source], r)
		fields := append(r.fields(), r.Source.Field)
		for _, rule := range r.Rules {
			fields = append(fields, rule.fields()...)
		}
		for _, f := range fields {
			reached[f.object] = true
		}
	}
	for _, g := range c.gateways {
		for _, f := range g.fields() {
			reached[f.object] = true
		}
	}
	for _, o := range c.in.all() {
		k := c.kindOf(o)
		asksForRoutes := k != nil && k.Routes || c.owners[o] == c && o.Kind != "Gateway" && o.Kind != "ListenerSet"
		switch {
		case k != nil && !k.Routes && !reached[o] && !o.Touched():
			o.Note("no route uses it, so it is not converted")
		case k != nil || reached[o] || c.owners[o] == c:
			c.listUnread(o)
		}
		if asksForRoutes {
			c.sources = append(c.sources, o)
		}
	}
	for _, r := range c.routes {
		c.closeRules(r, bySource[r.Source])
	}
	c.closeTwins()
	c.continuePrefixes()
	for _, o := range c.sources {
		if _, judged := c.Verdicts[o]; judged || c.kindOf(o) == nil && c.owners[o] != c {
			continue
		}
		c.judge(o, o.findings)
		if v := c.Verdicts[o]; !reached[o] && (len(o.findings) == 0 || v.Verdict != report.Alike) {
			v.Judge(report.Finding{Level: report.NotServed, Message: "no route is made from it"})
		}
	}
}

// closeRules takes all routes of the same source, too.
func (c *Conversion) closeRules(r *Route, siblings []*Route) {
	all := reaching(r.fields())
	for _, f := range r.Source.findings {
		if !slices.ContainsFunc(siblings, func(other *Route) bool {
			return slices.ContainsFunc(other.Rules, func(rule *Rule) bool {
				return slices.ContainsFunc(rule.From, func(from Field) bool { return from.path != "" && from.contains(f.at) })
			})
		}) {
			all = append(all, f)
		}
	}
	for _, g := range r.Gateways { // notes on a Gateway are listed once
		all = append(all, slices.DeleteFunc(reaching(g.fields()), func(f *finding) bool { return f.level == report.Alike })...)
	}
	closes := func(f *finding) bool { return f.level == report.Closed }
	whole := slices.ContainsFunc(all, closes)
	for _, rule := range r.Rules {
		own := reaching(rule.fields())
		rule.closed, all = whole || slices.ContainsFunc(own, closes), append(all, own...)
	}
	c.judge(r.Source, all)
	v := c.Verdicts[r.Source]
	v.Hosts = slices.Compact(slices.Sorted(slices.Values(slices.Concat(v.Hosts, r.Hostnames))))
}

func (r *run) judge(source *Object, findings []*finding) {
	if r.Verdicts[source] == nil {
		r.Verdicts[source] = &report.Route{Kind: source.Kind, Namespace: source.Namespace, Name: source.Name, Origin: source.Origin}
	}
	var shown []report.Finding
	for _, f := range findings {
		f.listed, shown = true, append(shown, f.shown(source))
	}
	r.Verdicts[source].Judge(shown...)
}

// shown names the object, unless it is the one that lists the finding.
func (f *finding) shown(under *Object) report.Finding {
	at := f.at
	if at.path == "metadata.name" {
		at.path = ""
	}
	if at.object == under {
		return report.Finding{Level: f.level, Subject: at.path, Message: f.message}
	}
	return report.Finding{Level: f.level, Subject: at.origin(), Message: f.message}
}

// closeTwins closes an open rule that has the host and match of a protected one. The copies are all of one age, so the open one might win.
func (c *Conversion) closeTwins() {
	protected := map[string]*Route{}
	for _, r := range c.routes {
		for _, rule := range r.Rules {
			for _, key := range r.requestsOf(rule) {
				if r.guards(rule) {
					protected[key] = cmp.Or(protected[key], r)
				}
			}
		}
	}
	for _, r := range c.routes {
		for _, rule := range r.Rules {
			for _, key := range r.requestsOf(rule) {
				if other := protected[key]; other != nil && other != r && !r.guards(rule) && !rule.Has(gatewayv1.HTTPRouteFilterRequestRedirect) {
					rule.closed = true
					c.Verdicts[r.Source].Judge(report.Finding{Level: report.Closed, Message: fmt.Sprintf("%s has the same host and match, and restricts access; remove one of the two", other.Source)})
				}
			}
		}
	}
}

// requestsOf returns a key for each listener, host and match of a rule.
func (r *Route) requestsOf(rule *Rule) (keys []string) {
	matches, hosts := rule.Matches, r.Hostnames
	if len(matches) == 0 {
		matches = []gatewayv1.HTTPRouteMatch{Prefix("/")}
	}
	if len(hosts) == 0 {
		hosts = []string{""}
	}
	for i, parent := range r.Parents {
		for _, host := range hosts {
			for _, m := range matches {
				keys = append(keys, report.Compact([]any{r.Gateways[i].layout.Key, parent.SectionName, parent.Port, host, normal(m), rule.methods}))
			}
		}
	}
	return keys
}

// PathOf returns the path of a match, with the defaults of Gateway API.
func PathOf(m gatewayv1.HTTPRouteMatch) (gatewayv1.PathMatchType, string) {
	path := cmp.Or(m.Path, &gatewayv1.HTTPPathMatch{})
	return *cmp.Or(path.Type, new(gatewayv1.PathMatchPathPrefix)), *cmp.Or(path.Value, new("/"))
}

// normal spells a match in the same way as all that have its meaning.
func normal(m gatewayv1.HTTPRouteMatch) (words []string) {
	kind, value := PathOf(m)
	if kind == gatewayv1.PathMatchPathPrefix {
		value = strings.TrimSuffix(value, "/")
	}
	for _, h := range m.Headers {
		words = append(words, fmt.Sprint("header ", strings.ToLower(string(h.Name)), " ", *cmp.Or(h.Type, new(gatewayv1.HeaderMatchExact)), " ", h.Value))
	}
	for _, q := range m.QueryParams {
		words = append(words, fmt.Sprint("query ", q.Name, " ", *cmp.Or(q.Type, new(gatewayv1.QueryParamMatchExact)), " ", q.Value))
	}
	slices.Sort(words)
	return append(words, string(kind), value, report.Compact(m.Method))
}
