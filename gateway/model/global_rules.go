package model

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode"
)

// GlobalRules apply to the requests of all hosts. They are pushed; nginx.conf only says whether there are any.
type GlobalRules struct {
	// Clients are admitted; nil admits everybody. Requests with one of UserAgents or Referers get 403, too.
	Clients    *Clients      `json:"Clients"`
	UserAgents []TextPattern `json:"UserAgents"`
	Referers   []TextPattern `json:"Referers"`
	// Unlogged are the request targets that the access log leaves out.
	Unlogged []TextPattern `json:"Unlogged"`
	// ResponseHeaders are set on every response; an empty value removes one. HiddenHeaders are removed from those of peers.
	ResponseHeaders []FormatHeader `json:"ResponseHeaders"`
	HiddenHeaders   []string       `json:"HiddenHeaders"`
	// RejectUnknownNames ends TLS handshakes for names that no host has.
	RejectUnknownNames bool `json:"RejectUnknownNames"`
}

// SeesRequests reports whether a rule runs before the router. r may be nil.
func (r *GlobalRules) SeesRequests() bool {
	return r != nil && (r.Clients != nil || len(r.UserAgents)+len(r.Referers)+len(r.Unlogged) > 0)
}

// SeesResponses reports whether a rule changes the headers of responses. r may be nil.
func (r *GlobalRules) SeesResponses() bool {
	return r != nil && len(r.ResponseHeaders)+len(r.HiddenHeaders) > 0
}

// TextPattern is written like a key of nginx's map: "~" and a regular expression, "~*" and one that ignores case, or a whole text
// in any case. It never reaches nginx.conf.
type TextPattern string

// Regex returns the regular expression of a pattern that is one.
func (p TextPattern) Regex() (string, bool) {
	regex, found := strings.CutPrefix(string(p), "~")
	return strings.TrimPrefix(regex, "*"), found
}

// pcreGroup matches the groups that PCRE has and Go lacks.
var pcreGroup = regexp.MustCompile(`\(\?(<?[=!]|>)`)

// ParseTextPattern checks a pattern as far as that is possible without PCRE.
func ParseTextPattern(text string) (TextPattern, error) {
	if strings.ContainsFunc(text, unicode.IsControl) {
		return "", errors.New("the pattern contains a control character; write it on one line")
	}
	if regex, is := TextPattern(text).Regex(); is {
		if _, err := regexp.Compile(pcreGroup.ReplaceAllString(regex, "(?:")); err != nil || regex == "" {
			return "", fmt.Errorf("%.80q is not a regular expression; write one such as ~*badbot, without back references", text)
		}
	}
	return TextPattern(text), nil
}
