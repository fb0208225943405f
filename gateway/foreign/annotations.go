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

// Reader finds access control annotations that headgate does not enforce, such as those for Kong or Traefik.
// Silently ignoring them would expose a backend that its author believes to be protected. A Reader is safe for concurrent use.
type Reader struct {
	prefix   string // prefix of the Ingress annotations that headgate implements, including the "/"
	products []snapshot.Product
}

// NewReader returns a Reader. prefix is the prefix of the Ingress annotations that headgate implements, or "" for the default.
func NewReader(prefix string) *Reader {
	return &Reader{prefix: cmp.Or(prefix, annotations.DefaultPrefix) + "/", products: snapshot.Products()}
}

// Read returns a sorted list of the unenforced annotations of an Ingress, a route, a Gateway or a ListenerSet.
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

// OfService returns a sorted list of the unenforced access control annotations of a backend's Service.
func OfService(s *snapshot.Service) []Finding {
	var findings []Finding
	all := s.Foreign
	// A draft is a newer but invalid version of the Service. Include its annotations, so that a new restriction is not missed.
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

// classify returns the finding for one annotation on an object of the given kind. It returns false if the annotation is unrelated to
// access control, is turned off by its value, or is enforced by headgate.
func (r *Reader) classify(kind, name, value string) (Finding, bool) {
	if strings.HasPrefix(name, snippet.TypedPrefix) && kind != "Ingress" && restricts(snippet.Ingress{Annotations: map[string]string{name: value}}) {
		return Finding{What: describe(name, "for Ingresses only")}, true
	}
	for i := range r.products {
		p := &r.products[i]
		// The table of products lists ingress-nginx's annotations under their standard prefix, so translate a custom prefix.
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

// hasEnforcedEquivalent reports whether the Ingress has the same annotation and value under the prefix that headgate implements.
// Helm charts that support several ingress controllers write such duplicates.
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

// allowsEveryone reports whether the value turns the annotation off, as an allow-list with 0.0.0.0/0 does.
// Helm charts write such values as defaults, and cert-manager writes them on the Ingresses for its ACME challenges.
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

// isPublic reports whether a value selects a public load balancer, or a Traefik entry point that is usually public, such as "web".
func isPublic(value string) bool {
	public := strings.Fields("false external internet-facing loadbalancer web websecure http https")
	return slices.ContainsFunc(strings.Split(strings.ToLower(value), ","), func(word string) bool { return slices.Contains(public, strings.TrimSpace(word)) })
}

// asSnippet wraps raw nginx configuration from an annotation as a server snippet or a location snippet, depending on the name.
func asSnippet(name, value string) snippet.Ingress {
	if strings.Contains(name, "/server-") {
		return snippet.Ingress{Server: value}
	}
	return snippet.Ingress{Configuration: value}
}

// snippetRestrictsAccess reports whether nginx snippets restrict access, or contain something that would make the route fail closed.
func restricts(in snippet.Ingress) bool {
	result := new(snippet.Translator).Translate(in)
	return result != nil && (result.Rules.Restricts || slices.ContainsFunc(result.Findings, func(f snippet.Finding) bool { return f.Closes }))
}
