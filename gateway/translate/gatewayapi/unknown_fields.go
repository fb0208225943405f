package gatewayapi

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// An object from the cluster can have fields that headgate does not know. These patterns match the field paths where an unknown field
// might restrict access, and therefore fails closed. Anywhere else, it only causes a warning, because newer CRDs may add a default
// value to every object. docs/reference/gateway-api.md lists the paths.
var (
	guardsObject = regexp.MustCompile(`^(` + snapshot.TooManyUnknown + `|spec\.filters)$`)
	// guardsSection matches within one listener or rule. Gateway API 1.1 to 1.3 had client validation in tls.frontendValidation.
	guardsSection = regexp.MustCompile(
		`^spec\.(listeners|rules)\[\d+\]\.((backendRefs\[\d+\]\.)?filters|matches|allowedRoutes|tls\.frontendValidation)\b`)
	guardsHandshake    = regexp.MustCompile(`^spec\.tls\.frontend\.`)
	guardsListenerSets = regexp.MustCompile(`^spec\.allowedListeners\.`)
	guardsBackendTLS   = regexp.MustCompile(`^spec\.validation\.`)

	listIndex = regexp.MustCompile(`\[\d+\]`)
)

const maxUnknownWarnings = 8

func controlsAccess(field string) bool {
	places := []*regexp.Regexp{guardsObject, guardsSection, guardsHandshake, guardsListenerSets, guardsBackendTLS}
	return slices.ContainsFunc(places, func(place *regexp.Regexp) bool { return place.MatchString(field) })
}

// unknownGuard returns an error message if the object has an unknown field that matches the pattern and starts with the prefix,
// or one that may restrict access to the whole object. Otherwise it returns "".
func unknownGuard(meta *snapshot.Meta, place *regexp.Regexp, prefix string) string {
	for _, field := range meta.UnknownFields.List() {
		if field == snapshot.TooManyUnknown {
			return "the spec has too many unknown fields to check whether one restricts access"
		}
		if guardsObject.MatchString(field) || strings.HasPrefix(field, prefix) && place.MatchString(field) {
			return fmt.Sprintf("headgate does not support the field %.200q, which may restrict access", field)
		}
	}
	return ""
}

// unknownOnListener returns the fault that closes a listener of the Gateway or of one of its ListenerSets, or nil.
func (g *gateway) unknownOnListener(owner *parent, l *listener) *fault {
	why := unknownGuard(owner.claim.Meta, guardsSection, l.field)
	if l.speaksTLS() && !l.passesThrough() {
		why = cmp.Or(why, unknownGuard(g.claim.Meta, guardsHandshake, ""))
	}
	if owner != g.parent {
		why = cmp.Or(why, unknownGuard(g.claim.Meta, guardsListenerSets, ""))
	}
	if why == "" {
		return nil
	}
	return l.unsupported("", why+", so the listener is closed; attach an EdgePolicy with the same check, and then remove the field")
}

// unknownOnRule makes a rule invalid if an unknown field may restrict access to it, and returns why. Otherwise it returns "".
func (c *routeContext) unknownOnRule(rule string) string {
	why := unknownGuard(c.meta, guardsSection, rule)
	if why != "" {
		c.unsupported(rule, why+", so the rule fails closed; attach an EdgePolicy with the same check, and then remove the field")
	}
	return why
}

// warnOfUnknownFields reports the fields that are ignored. A field that many entries of a list have is reported once.
func warnOfUnknownFields(c *claim.Claim) {
	reported := map[string]bool{}
	for _, field := range c.Meta.UnknownFields.List() {
		name := listIndex.ReplaceAllString(field, "[]")
		if reported[name] || controlsAccess(field) || len(reported) == maxUnknownWarnings {
			continue
		}
		reported[name] = true
		c.Problems = append(c.Problems, c.Warning("spec", problem.Unsupported, fmt.Sprintf(
			"headgate does not support the field %.200q, and ignores it; remove it, unless it is a default of the cluster's CRDs", field)))
	}
}
