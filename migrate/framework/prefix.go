package framework

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/report"
)

// expandStringPrefixes completes the rules that were converted from a product that compares prefixes as strings. There, /admin also matches
// /admin.php. Gateway API matches only whole segments, so each such rule gets an additional match with a regex, such as /admin[^/].*.
//
// Sometimes that regex cannot reproduce the old behavior, for example because the rule rewrites its prefix. Such a reason is called an
// "obstacle". The rule then gets no regex, and the migration report lists the route as different.
//
// If a rule with an obstacle restricts access, /admin.php must not fall through to an unprotected rule. So the regex goes into a new rule
// that responds with 404.
func (c *Conversion) expandStringPrefixes() {
	// The first loop only collects the changes, and the second loop applies them. Otherwise a regex that was just added would count as a
	// competing rule when the next regex is computed.
	addedMatches := map[*Rule][]gatewayv1.HTTPRouteMatch{}
	notFoundRules := map[*Rule]*Rule{}
	for _, r := range c.routes {
		for _, rule := range r.Rules {
			// A prefix that ends in "/" already stops at the end of a segment.
			if rule.StringPrefix == "" || strings.HasSuffix(rule.StringPrefix, "/") {
				continue
			}
			pattern, obstacle := c.continuationRegex(r, rule)
			matches := rule.matchesWithRegexPath(pattern)
			if obstacle == "" {
				addedMatches[rule] = matches
				delete(notFoundRules, rule) // If several routes share the rule, the last one decides.
				continue
			}
			outcome := "go to other rules"
			if r.ruleRestrictsAccess(rule) {
				outcome = "get 404"
				notFoundRules[rule] = c.notFoundRuleFor(r, rule, matches)
			}
			c.Verdicts[r.Source].AddFindings(report.Finding{Level: report.Different, Message: PrefixDiffers(rule.StringPrefix, outcome, obstacle)})
		}
	}
	for _, r := range c.routes {
		for _, rule := range slices.Clone(r.Rules) {
			if notFoundRule := notFoundRules[rule]; notFoundRule != nil {
				r.Rules = append(r.Rules, notFoundRule)
			} else if matches, found := addedMatches[rule]; found {
				rule.Matches = slices.Concat(rule.Matches, matches)
			}
		}
	}
}

func (r *Rule) matchesWithRegexPath(pattern string) []gatewayv1.HTTPRouteMatch {
	matches := r.DeepCopy().Matches
	for i := range matches {
		matches[i].Path = Regex(pattern).Path
	}
	return matches
}

func (c *Conversion) notFoundRuleFor(r *Route, original *Rule, matches []gatewayv1.HTTPRouteMatch) *Rule {
	var noInputField Field
	notFound := c.PolicyIn(r.Source.Namespace, noInputField, "not-found", Map{"respond": Map{"status": 404}})
	return &Rule{
		HTTPRouteRule: gatewayv1.HTTPRouteRule{Matches: matches}, Policies: append(slices.Clone(original.Policies), notFound),
		From: original.From, closed: original.closed, // The new rule fails closed whenever the original does.
	}
}

// PrefixDiffers returns the report's message for a prefix that matches only whole segments after the conversion. outcome says what happens
// to the other paths, such as "get 404", and obstacle says why no regex covers them.
func PrefixDiffers(prefix, outcome, obstacle string) string {
	return fmt.Sprintf(
		"paths such as %sx, which extend the last segment of the prefix, %s, because %s; if clients use such a path, add a rule for it",
		prefix, outcome, obstacle)
}

// WholeSegments is the reason why a rule that rewrites its prefix cannot get the additional regex.
const WholeSegments = "Gateway API replaces only whole segments"

// continuationRegex returns the regex for the paths that continue the prefix's last segment, such as /admin.php for /admin. obstacle says
// why the rule cannot use that regex, or is "".
//
// The new regex must not take requests away from other rules. That can happen because, in headgate, a regex beats every prefix and every
// shorter regex. For example, if another rule has the prefix /administrator, the regex for /admin must leave it out:
// /admin(?!istrator(/|$))[^/].*.
func (c *Conversion) continuationRegex(r *Route, rule *Rule) (pattern, obstacle string) {
	prefix := rule.StringPrefix
	var exclusions, otherRegexes []string
	c.eachCompetingMatch(r, func(otherRoute *Route, otherRule *Rule, m gatewayv1.HTTPRouteMatch) {
		otherPath := *m.Path.Value
		if *m.Path.Type == gatewayv1.PathMatchRegularExpression {
			otherRegexes = append(otherRegexes, otherPath)
			return
		}
		if *m.Path.Type == gatewayv1.PathMatchExact {
			return // An exact path beats the new regex anyway.
		}
		if !extendsLastSegment(otherPath, prefix) {
			return // A prefix such as /shop or /admin/users has no path in common with the new regex.
		}
		rest := strings.TrimPrefix(otherPath, prefix)
		switch {
		// The other rule takes only some requests for its path, such as those with POST, or those for one hostname. A regex can only exclude
		// the path as a whole.
		case hasConditions(m) || !slices.Equal(r.Hostnames, otherRoute.Hostnames):
			obstacle = "some requests for " + otherPath + " belong to another rule"
		case otherRule.StringPrefix == otherPath && !strings.HasSuffix(otherPath, "/"): // The longer prefix is compared as a string too.
			exclusions = append(exclusions, regexp.QuoteMeta(rest))
		default: // The longer prefix matches whole segments.
			exclusions = append(exclusions, regexp.QuoteMeta(strings.TrimSuffix(rest, "/"))+"(/|$)")
		}
	})
	pattern = regexp.QuoteMeta(prefix)
	if len(exclusions) > 0 {
		slices.Sort(exclusions)
		// A negative lookahead leaves longer prefixes, such as /administrator, to their own rules.
		pattern += "(?!" + strings.Join(slices.Compact(exclusions), "|") + ")"
	}
	pattern += "[^/].*"
	// The lookahead cannot exclude the paths of another regex. Where two regexes overlap, the longer one wins. So another regex is an obstacle
	// if it may overlap with the new one, and is not longer.
	for _, otherRegex := range otherRegexes {
		literal := LiteralPrefix(otherRegex) // For the prefix /admin, both /adm.* and /administrator.* may overlap.
		mayOverlap := strings.HasPrefix(prefix, literal) || extendsLastSegment(literal, prefix)
		if mayOverlap && len(otherRegex) <= len(pattern) {
			obstacle = "a regular expression for them would take precedence over " + otherRegex
		}
	}
	if rule.replacesPrefix() {
		obstacle = WholeSegments
	}
	return pattern, obstacle
}

func hasConditions(m gatewayv1.HTTPRouteMatch) bool {
	return m.Method != nil || len(m.Headers) > 0 || len(m.QueryParams) > 0
}

func extendsLastSegment(path, prefix string) bool {
	rest, found := strings.CutPrefix(path, prefix)
	return found && rest != "" && rest[0] != '/'
}

func (c *Conversion) eachCompetingMatch(r *Route, visit func(*Route, *Rule, gatewayv1.HTTPRouteMatch)) {
	for _, other := range c.routes {
		sharesGateway := slices.ContainsFunc(other.Gateways, func(g *Gateway) bool { return slices.Contains(r.Gateways, g) })
		if !sharesGateway {
			continue
		}
		sharesHostname := slices.ContainsFunc(other.Hostnames, func(host string) bool { return slices.Contains(r.Hostnames, host) })
		bothCatchAll := len(r.Hostnames) == 0 && len(other.Hostnames) == 0
		if !sharesHostname && !bothCatchAll {
			continue
		}
		for _, rule := range other.Rules {
			for _, m := range rule.Matches {
				if m.Path != nil && m.Path.Value != nil {
					if m.Path.Type == nil { // Gateway API's default type is PathPrefix.
						m.Path = Prefix(*m.Path.Value).Path
					}
					visit(other, rule, m)
				}
			}
		}
	}
}

// LiteralPrefix returns the text that every match of a regex starts with.
func LiteralPrefix(pattern string) string {
	re, err := regexp.Compile(pattern)
	if err != nil { // The pattern may use PCRE syntax that Go does not support.
		return ""
	}
	lead, _ := re.LiteralPrefix()
	return lead
}

func pathModifierOf(f gatewayv1.HTTPRouteFilter) *gatewayv1.HTTPPathModifier {
	if f.URLRewrite != nil {
		return f.URLRewrite.Path
	} else if f.RequestRedirect != nil {
		return f.RequestRedirect.Path
	}
	return nil
}

func replacesPrefix(f gatewayv1.HTTPRouteFilter) bool {
	path := pathModifierOf(f)
	return path != nil && path.ReplacePrefixMatch != nil
}
