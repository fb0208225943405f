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

// Reader finds access control annotations that headgate does not enforce, such as those for Kong or Traefik. Each becomes a Finding.
// Silently ignoring them would expose a backend that its author believes to be protected. A Reader is safe for concurrent use.
type Reader struct {
	prefix   string // prefix of the Ingress annotations that headgate implements, including the "/"
	products []snapshot.Product
}

// NewReader returns a Reader. prefix is the prefix of the Ingress annotations that headgate implements, or "" for the default.
func NewReader(prefix string) *Reader {
	return &Reader{prefix: cmp.Or(prefix, annotations.DefaultPrefix) + "/", products: snapshot.Products()}
}

func (r *Reader) Read(object claim.Key, objectAnnotations map[string]string) []Finding {
	var findings []Finding
	for name, value := range objectAnnotations {
		f, found := r.classify(object.Kind, name, value)
		if !found {
			continue
		}
		if object.Kind == "Ingress" && r.hasEnforcedEquivalent(name, objectAnnotations) {
			continue
		}
		f.Target = object
		f.Field = annotations.Field(name)
		f.Annotation, f.Value = name, value
		findings = append(findings, f)
	}
	return sortFindings(findings)
}

// OfService returns a sorted list of the unenforced access control annotations of a backend's Service.
func OfService(s *snapshot.Service) []Finding {
	var findings []Finding
	foreignAnnotations := s.ForeignAnnotations
	// Include the annotations of the draft, so that a new restriction is not missed.
	if draft, has := s.Draft.(*snapshot.Service); has {
		foreignAnnotations = maps.Collect(maps.All(foreignAnnotations)) // like maps.Clone, but the copy of a nil map is not nil
		maps.Copy(foreignAnnotations, draft.ForeignAnnotations)
	}
	for name, value := range foreignAnnotations {
		for _, product := range snapshot.Products() {
			if product.ListsAnnotation(product.ServiceAnnotations, name) && !allowsEveryone(name, value) {
				findings = append(findings, Finding{
					Target: claim.Key{Kind: "Service", Key: s.Key}, Description: describeAnnotation(name, product.Name), Annotation: name, Value: value,
				})
				break
			}
		}
	}
	return sortFindings(findings)
}

func sortFindings(findings []Finding) []Finding {
	slices.SortFunc(findings, func(a, b Finding) int { return cmp.Compare(a.Description, b.Description) })
	return findings
}

func describeAnnotation(name, product string) string {
	return fmt.Sprintf("annotation %s (%s)", problem.Quote(name), product)
}

func (r *Reader) classify(kind, name, value string) (Finding, bool) {
	// headgate has annotations of its own (with snippet.TypedPrefix) that replace common nginx snippets. They work only on Ingresses. On
	// another kind of object, such an annotation is not enforced, so it is a finding if it would restrict access.
	isMisplacedOwnAnnotation := strings.HasPrefix(name, snippet.TypedPrefix) && kind != "Ingress"
	if isMisplacedOwnAnnotation && snippetRestrictsAccess(snippet.Ingress{Annotations: map[string]string{name: value}}) {
		return Finding{Description: describeAnnotation(name, "for Ingresses only")}, true
	}
	if snapshot.ChoosesNetwork(name, value) {
		return Finding{Description: describeAnnotation(name, "another load balancer"), Effect: MayExpose}, true
	}
	for i := range r.products {
		product := &r.products[i]
		shortName, hasOwnPrefix := strings.CutPrefix(name, r.prefix)
		isImplemented := hasOwnPrefix && product.Name == snapshot.IngressNginx
		// The prefix may be a custom one, so look the annotation up under its standard name.
		canonicalName := name
		if isImplemented {
			standardPrefix := product.AnnotationPrefixes[0]
			canonicalName = standardPrefix + shortName
		}
		isSnippet := product.ListsAnnotation(product.SnippetAnnotations, canonicalName)
		limitsExposure := product.ListsAnnotation(product.WarningAnnotations, canonicalName)
		restrictsAccess := product.ListsAnnotation(product.Annotations, canonicalName)
		if !isSnippet && !limitsExposure && !restrictsAccess {
			continue
		}
		enforced := isImplemented && kind == "Ingress" // On other kinds of objects, these annotations have no effect.
		if enforced || allowsEveryone(name, value) {
			return Finding{}, false
		}
		if limitsExposure && selectsPublicAddress(value) { // The annotation could make the backend private, but this value does not.
			return Finding{}, false
		}
		f := Finding{Description: describeAnnotation(name, product.Name)}
		if limitsExposure {
			f.Effect = MayExpose
		} else if isSnippet && !snippetRestrictsAccess(asSnippet(name, value)) {
			f.Effect = Harmless
		}
		return f, true
	}
	return Finding{}, false
}

// hasEnforcedEquivalent reports whether another product's annotation is redundant, because the Ingress has the same annotation and value
// under the prefix that headgate implements. Helm charts that support several ingress controllers write such duplicates, for example the
// same allow-list for HAProxy and nginx.
func (r *Reader) hasEnforcedEquivalent(name string, objectAnnotations map[string]string) bool {
	_, shortName, _ := strings.Cut(name, "/")
	// Each product has its own name for an IP allow-list. headgate accepts two names for it, so compare with the one that the Ingress has.
	if isAllowlist(shortName) {
		shortName = "allowlist-source-range"
		if objectAnnotations[r.prefix+shortName] == "" {
			shortName = "whitelist-source-range"
		}
	}
	enforcedValue := strings.TrimSpace(objectAnnotations[r.prefix+shortName])
	foreignValue := strings.TrimSpace(objectAnnotations[name])
	if enforcedValue != foreignValue {
		return false
	}
	// The duplicate counts only if headgate really implements an annotation of that name.
	return slices.ContainsFunc(all.Annotations(), func(a annotations.Annotation) bool { return a.Name == shortName })
}

func isAllowlist(name string) bool {
	return slices.ContainsFunc([]string{"allowlist", "allow-list", "whitelist", "inbound-cidrs", "load-balancer-source-ranges"},
		func(word string) bool {
			return strings.Contains(name, word)
		})
}

// allowsEveryone reports whether the value turns the annotation off, as an allow-list with 0.0.0.0/0 does.
// Helm charts write such values as defaults, and cert-manager writes them on the Ingresses for its ACME challenges.
func allowsEveryone(name, value string) bool {
	words := strings.Fields(strings.ReplaceAll(value, ",", " "))
	switch {
	case len(words) == 0:
		return true
	case isAllowlist(name):
		return IsOpenAllowlist(words)
	case strings.HasSuffix(name, "/auth-type"):
		return strings.EqualFold(value, "none")
	}
	// The suffix "_user" is for Pomerium's allow_any_authenticated_user.
	isSwitch := strings.Contains(name, "/enable-") || strings.HasSuffix(name, "-enable") || strings.HasSuffix(name, "_user")
	return isSwitch && strings.EqualFold(value, "false")
}

// IsOpenAllowlist reports whether another product's list of allowed networks restricts nothing. "0.0.0.0/0" alone is the usual way to write
// that. Beside IPv6 networks it opens only IPv4, so "0.0.0.0/0, 2001:db8::/32" is a restriction.
func IsOpenAllowlist(networks []string) bool {
	has := func(want string) bool {
		return slices.ContainsFunc(networks, func(network string) bool { return strings.TrimSpace(network) == want })
	}
	listsIPv6 := slices.ContainsFunc(networks, func(network string) bool { return strings.Contains(network, ":") })
	restrictsIPv6 := listsIPv6 && !has("::/0")
	allowsAllNetworks := has("0.0.0.0/0") && !restrictsIPv6
	return len(networks) == 0 || allowsAllNetworks
}

func selectsPublicAddress(value string) bool {
	// "false" is the value of a switch that would otherwise make the load balancer internal.
	public := strings.Fields("false external internet-facing loadbalancer web websecure http https")
	return slices.ContainsFunc(strings.Split(strings.ToLower(value), ","), func(word string) bool {
		return slices.Contains(public, strings.TrimSpace(word))
	})
}

func asSnippet(name, value string) snippet.Ingress {
	if strings.Contains(name, "/server-") {
		return snippet.Ingress{Server: value}
	}
	return snippet.Ingress{Configuration: value}
}

// A snippet that headgate cannot translate safely counts as a restriction, because a route with it would fail closed.
func snippetRestrictsAccess(in snippet.Ingress) bool {
	result := new(snippet.Translator).Translate(in)
	if result == nil {
		return false
	}
	failsClosed := slices.ContainsFunc(result.Findings, func(f snippet.Finding) bool { return f.FailsClosed })
	return result.Rules.RestrictsAccess || failsClosed
}
