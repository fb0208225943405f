package frame

import (
	"regexp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

// StringPrefix is a prefix that a product compares as a string, so that /admin also matches /admin.php. Gateway API compares segments.
type StringPrefix struct {
	Path, Namespace string
	// Checks is the same for rules that admit the same clients.
	Checks string
	// Conditional is set if the rule matches more than the path.
	Conditional bool
}

// WithContinuation returns a rule with one match, and a second rule if the paths that continue its last segment would otherwise fall to
// one of the same namespace with other checks. all are the prefixes of the host.
func (c *Conversion) WithContinuation(rule *Rule, own StringPrefix, all []StringPrefix) []*Rule {
	falls, longer := false, []string{}
	for _, other := range all {
		switch rest, continues := strings.CutPrefix(other.Path, own.Path); {
		case !continues:
			falls = falls || strings.HasPrefix(own.Path, other.Path) && other.Namespace == own.Namespace && other.Checks != own.Checks
		case rest != "" && rest[0] != '/' && !other.Conditional:
			longer = append(longer, regexp.QuoteMeta(rest))
		}
	}
	if !falls || strings.HasSuffix(own.Path, "/") {
		return []*Rule{rule}
	}
	pattern := regexp.QuoteMeta(own.Path)
	if slices.Sort(longer); len(longer) > 0 { // a regular expression would go before them
		pattern += "(?!" + strings.Join(slices.Compact(longer), "|") + ")"
	}
	next := &Rule{HTTPRouteRule: *rule.DeepCopy(), Policies: rule.Policies, From: rule.From}
	next.Matches[0].Path = Regex(pattern + "[^/].*").Path
	if slices.ContainsFunc(next.Filters, replacesPrefix) { // which a regular expression lacks
		from := rule.From[0]
		next.Filters, next.BackendRefs = nil, nil
		next.Policies = []*Policy{c.Policy(from, "not-found", Map{"respond": Map{"status": 404}})}
	}
	return []*Rule{rule, next}
}

func replacesPrefix(f gatewayv1.HTTPRouteFilter) bool {
	var path *gatewayv1.HTTPPathModifier
	if f.URLRewrite != nil {
		path = f.URLRewrite.Path
	} else if f.RequestRedirect != nil {
		path = f.RequestRedirect.Path
	}
	return path != nil && path.ReplacePrefixMatch != nil
}
