package explain

import (
	"net/url"
	"strings"

	"headgate/gateway/redact"
)

// shownURL hides the credentials that a rule has put into a URL. What comes from the question is not a secret.
func (e *explainer) shownURL(text string) string {
	asked := string(e.asked.scheme) + "://" + e.asked.host + e.asked.target
	decoded := unescaped(asked)
	if r := e.seen.Router; r != nil {
		decoded += " " + r.Path // without dot segments: the groups of a rewrite come from it
	}
	return redact.Hider(func(value string) string {
		if strings.Contains(asked, value) || strings.Contains(decoded, unescaped(value)) {
			return value
		}
		return redact.Mark
	}).URL(text)
}

func unescaped(text string) string {
	if plain, err := url.PathUnescape(text); err == nil {
		return plain
	}
	return text
}

// shownConditions describes those that the request has met. It had the exact values itself, but a regular expression may name others.
func (e *explainer) shownConditions(met string) string {
	if !strings.Contains(met, "~") {
		return met
	}
	if route := e.modelRoute(); route != nil {
		return redact.Hider(redact.Blank).Conditions(route.Match.When).String()
	}
	return redact.Mark
}
