package foreign

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/filter/all"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/snippet"
)

// Reader finds the annotations that are not enforced. It is safe for concurrent use.
type Reader struct {
	prefix   string // with "/"
	products []snapshot.Product
}

// NewReader takes the prefix under which annotations are served on Ingresses; "" means annotations.DefaultPrefix.
func NewReader(prefix string) *Reader {
	return &Reader{prefix: cmp.Or(prefix, annotations.DefaultPrefix) + "/", products: snapshot.Products()}
}

// Read returns the findings among the annotations of an Ingress, a route, a Gateway or a ListenerSet, sorted.
func (r *Reader) Read(on claim.Key, in map[string]string) []Finding {
	var findings []Finding
	for name, value := range in {
		if f, found := r.classify(on.Kind, name, value); found && (on.Kind != "Ingress" || !r.servedToo(name, in)) {
			f.On, f.Field = on, annotations.Field(name)
			f.Annotation, f.Value = name, value
			findings = append(findings, f)
		}
	}
	return sortFindings(findings)
}

// OfService returns the findings among the annotations of a backend, sorted.
func OfService(s *snapshot.Service) []Finding {
	var findings []Finding
	all := s.Foreign
	if draft, has := s.Draft.(*snapshot.Service); has {
		all = maps.Collect(maps.All(all))
		maps.Copy(all, draft.Foreign)
	}
	for name, value := range all {
		for _, p := range snapshot.Products() {
			if p.Has(p.OfServices, name) && !admitsAll(name, value) {
				findings = append(findings, Finding{
					On: claim.Key{Kind: "Service", Key: s.Key}, What: describe(name, p.Name), Annotation: name, Value: value,
				})
				break
			}
		}
	}
	return sortFindings(findings)
}

func sortFindings(findings []Finding) []Finding {
	slices.SortFunc(findings, func(a, b Finding) int { return cmp.Compare(a.What, b.What) })
	return findings
}

func describe(name, product string) string {
	return fmt.Sprintf("annotation %s (%s)", problem.Quote(name), product)
}

func (r *Reader) classify(kind, name, value string) (Finding, bool) {
	if strings.HasPrefix(name, snippet.TypedPrefix) && kind != "Ingress" && restricts(snippet.Ingress{Annotations: map[string]string{name: value}}) {
		return Finding{What: describe(name, "for Ingresses only")}, true
	}
	for i := range r.products {
		p := &r.products[i]
		known := name
		bare, served := strings.CutPrefix(name, r.prefix)
		if served = served && p.Name == snapshot.IngressNginx; served {
			known = p.Prefixes[0] + bare
		}
		isSnippet := p.Has(p.Snippets, known)
		warns := p.Has(p.Warnings, known)
		if !isSnippet && !warns && !p.Has(p.Annotations, known) {
			continue
		}
		if served && kind == "Ingress" || admitsAll(name, value) || warns && isPublic(value) {
			break
		}
		f := Finding{What: describe(name, p.Name)}
		if warns {
			f.Effect = Exposes
		} else if isSnippet && !restricts(asSnippet(name, value)) {
			f.Effect = Tunes
		}
		return f, true
	}
	return Finding{}, false
}

// servedToo reports whether the Ingress says the same under the prefix that is served, as charts for several controllers do.
func (r *Reader) servedToo(name string, in map[string]string) bool {
	_, bare, _ := strings.Cut(name, "/")
	if isAllowlist(bare) {
		if bare = "allowlist-source-range"; in[r.prefix+bare] == "" {
			bare = "whitelist-source-range"
		}
	}
	if strings.TrimSpace(in[r.prefix+bare]) != strings.TrimSpace(in[name]) {
		return false
	}
	return slices.ContainsFunc(all.Annotations(), func(a annotations.Annotation) bool { return a.Name == bare })
}

func isAllowlist(name string) bool {
	return slices.ContainsFunc([]string{"allowlist", "allow-list", "whitelist", "inbound-cidrs", "load-balancer-source-ranges"}, func(word string) bool {
		return strings.Contains(name, word)
	})
}

// admitsAll reports whether a value turns its annotation off. Charts write such defaults, and so does cert-manager for its solvers.
func admitsAll(name, value string) bool {
	words := strings.Fields(strings.ReplaceAll(value, ",", " "))
	switch {
	case len(words) == 0:
		return true
	case isAllowlist(name):
		return slices.Contains(words, "0.0.0.0/0")
	case strings.HasSuffix(name, "/auth-type"):
		return strings.EqualFold(value, "none")
	}
	return (strings.Contains(name, "/enable-") || strings.HasSuffix(name, "-enable") || strings.HasSuffix(name, "_user")) && strings.EqualFold(value, "false")
}

// isPublic reports whether a value selects a public load balancer, or one of the usual public entry points.
func isPublic(value string) bool {
	public := strings.Fields("false external internet-facing loadbalancer web websecure http https")
	return slices.ContainsFunc(strings.Split(strings.ToLower(value), ","), func(word string) bool { return slices.Contains(public, strings.TrimSpace(word)) })
}

func asSnippet(name, value string) snippet.Ingress {
	if strings.Contains(name, "/server-") {
		return snippet.Ingress{Server: value}
	}
	return snippet.Ingress{Configuration: value}
}

func restricts(in snippet.Ingress) bool {
	result := new(snippet.Translator).Translate(in)
	return result != nil && (result.Rules.Restricts || slices.ContainsFunc(result.Findings, func(f snippet.Finding) bool { return f.Closes }))
}
