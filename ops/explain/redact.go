package explain

import (
	"net/url"
	"strings"

	"headgate/gateway/redact"
)

// redactURL hides possible credentials that a redirect or rewrite rule has put into a URL, such as the value in "?token=abc". Values
// that also appear in the URL that the user passed to `headgate explain` stay visible, because the user already knows them.
func (e *explainer) redactURL(text string) string {
	userURL := string(e.input.scheme) + "://" + e.input.hostHeader + e.input.target
	decoded := unescapeIfValid(userURL) // the decoded forms of what the user has typed; only used for searching
	// probeResult says how the proxy has handled a simulated request for the user's URL.
	if r := e.probeResult.Router; r != nil {
		decoded += " " + r.Path // a rewrite takes its capture groups from this normalised path
	}
	// A Hider returns the text to show in place of a possibly secret value. Its method URL applies it to each such value in a URL.
	hideUnknownValue := redact.Hider(func(value string) string {
		if strings.Contains(userURL, value) || strings.Contains(decoded, unescapeIfValid(value)) {
			return value
		}
		return redact.Mark // "[redacted]"
	})
	return hideUnknownValue.URL(text)
}

// unescapeIfValid percent-decodes text, and returns it unchanged if the encoding is invalid.
func unescapeIfValid(text string) string {
	if plain, err := url.PathUnescape(text); err == nil {
		return plain
	}
	return text
}

// redactConditions prepares the header and query conditions of the matching rule for display. An exact value is safe to show, because
// the user's request contained it. A regular expression, marked by "~", could reveal other accepted values, so it is redacted.
func (e *explainer) redactConditions(conditions string) string {
	if !strings.Contains(conditions, "~") {
		return conditions
	}
	// Format the conditions again from the daemon's copy of the route, with their secrets hidden. Without that copy, hide the whole text.
	if route := e.modelRoute(); route != nil {
		return redact.Hider(redact.Blank).Conditions(route.Match.When).String()
	}
	return redact.Mark
}
