// Package redact hides values that may be secrets before commands or the API show them: header and parameter values, credentials in
// URLs, and regular expressions. A value is hidden unless it is known to be harmless. Callers apply the same rule to their own
// fields.
package redact

import (
	"crypto/sha256"
	"encoding/hex"
	"regexp"
	"strings"

	"headgate/gateway/model"
)

// Mark replaces a hidden value.
const Mark = "[redacted]"

// Hider returns the replacement for a secret.
type Hider func(secret string) string

// Blank is the Hider that says nothing about the secret.
func Blank(string) string { return Mark }

var (
	digest     = regexp.MustCompile(`\[redacted [0-9a-f]{32}\]`)
	onlyHidden = regexp.MustCompile(`^\[redacted( [0-9a-f]{32})?\]$`)
)

// Digest is the Hider for comparisons between processes. A short secret can be guessed from its digest, so output for users must
// pass through WithoutDigests. A value that is already hidden stays as it is.
func Digest(secret string) string {
	if onlyHidden.MatchString(secret) {
		return secret
	}
	sum := sha256.Sum256([]byte(secret))
	return "[redacted " + hex.EncodeToString(sum[:16]) + "]"
}

// WithoutDigests replaces each Digest in a text by Mark.
func WithoutDigests(text string) string { return digest.ReplaceAllLiteralString(text, Mark) }

var (
	// harmlessName matches the headers, query parameters and FastCGI parameters that hold no credentials.
	harmlessName = regexp.MustCompile(`^(accept(-encoding|-language)?|cache-control|connection|content-(disposition|language|type)|expires|host|origin|pragma|server|vary|` +
		`access-control-(allow-(credentials|headers|methods|origin)|expose-headers|max-age)|content-security-policy|cross-origin-(embedder|opener|resource)-policy|` +
		`(permissions|referrer)-policy|strict-transport-security|x-(content-type-options|frame-options|robots-tag|xss-protection)|` +
		`x-forwarded-(host|port|prefix|proto|scheme)|(x-)?((api-)?version|canary|env|environment)|lang|page|` +
		`document-root|redirect-status|script-(filename|name))$`)
	// harmlessValue matches switches, and values that consist of variables.
	harmlessValue = regexp.MustCompile(`^(|0|1|true|false|on|off|always|never|([:/?|, -]*\$\{\w+\})+)$`)
	// userinfo also matches a password that contains "/", unless it could be a port.
	userinfo = regexp.MustCompile(`^([^/?#]*//)([^/]*|[^/:]*:[^/]*[^/0-9][^/]*/.*)@`)
	// bareUserinfo is userinfo for a URL whose author forgot the scheme.
	bareUserinfo = regexp.MustCompile(`^()([^/:]*:[^/]*)@`)
	// pathEnd matches the start of a fragment, and of a query that was written in a field for a path. The groups mark the place.
	pathEnd = regexp.MustCompile(`#()|%3[Ff]()[\w.-]+=`)
	// ofPath matches a regular expression for a path without a query.
	ofPath = regexp.MustCompile(`^(\(\?[a-z-]+\)|\(\?:|[(^\\])*/[^=]*$`)
)

// Value gives the value of a header or a parameter as it may be shown.
func (hide Hider) Value(name, value string) string {
	if harmlessValue.MatchString(value) || harmlessName.MatchString(strings.ReplaceAll(strings.ToLower(name), "_", "-")) {
		return value
	}
	return hide(value)
}

// Header is Value for a line "Name: value".
func (hide Hider) Header(line string) string {
	name, value, found := strings.Cut(line, ":")
	if !found {
		return hide(line)
	}
	return name + ": " + hide.Value(name, strings.TrimSpace(value))
}

// URL keeps the scheme, host and path of a URL, which need not be valid or absolute, and the names in its query and fragment.
func (hide Hider) URL(text string) string {
	text, query, hasQuery := strings.Cut(text, "?")
	for _, credentials := range []*regexp.Regexp{userinfo, bareUserinfo} {
		if m := credentials.FindStringSubmatch(text); m != nil {
			text = m[1] + hide(m[2]) + text[len(m[0])-1:]
		}
	}
	if at := pathEnd.FindStringSubmatchIndex(text); at != nil {
		start := max(at[2], at[4])
		text = text[:start] + hide.parameters(text[start:])
	}
	if !hasQuery {
		return text
	}
	if before, fragment, found := strings.Cut(query, "#"); found {
		return text + "?" + hide.parameters(before) + "#" + hide.parameters(fragment)
	}
	return text + "?" + hide.parameters(query)
}

func (hide Hider) parameters(query string) string {
	pairs := strings.Split(query, "&")
	for i, pair := range pairs {
		if name, value, found := strings.Cut(pair, "="); found {
			pairs[i] = name + "=" + hide.Value(name, value)
		} else {
			pairs[i] = hide.Value("", pair)
		}
	}
	return strings.Join(pairs, "&")
}

// Conditions gives a copy whose values may be shown. c may be nil.
func (hide Hider) Conditions(c *model.Conditions) *model.Conditions {
	if c == nil {
		return nil
	}
	shown := func(all []model.ValueMatch) (out []model.ValueMatch) {
		for _, v := range all {
			out = append(out, model.ValueMatch{Name: v.Name, Type: v.Type, Value: hide.Value(v.Name, v.Value)})
		}
		return out
	}
	return &model.Conditions{Method: c.Method, Headers: shown(c.Headers), Query: shown(c.Query)}
}

// URL is Hider.URL with Blank.
func URL(text string) string { return Hider(Blank).URL(text) }

// Pattern keeps a regular expression for paths. Any other may be compared with a token.
func Pattern(pattern string) string {
	if ofPath.MatchString(pattern) {
		return pattern
	}
	return Mark
}

// Verdict returns PCRE's message about a pattern. Quotations of the pattern are removed, unless Pattern keeps it.
func Verdict(pattern, verdict string) string {
	if ofPath.MatchString(pattern) {
		return verdict
	}
	verdict, _, _ = strings.Cut(verdict, ` in "`)
	return verdict
}
