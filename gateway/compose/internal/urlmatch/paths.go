package urlmatch

import (
	"regexp/syntax"
	"strings"

	"headgate/gateway/model"
)

// WithoutSlash cuts slashes off the end: Kubernetes ignores them in a prefix.
func WithoutSlash(p string) string {
	if cut := strings.TrimRight(p, "/"); cut != "" {
		return cut
	}
	return "/"
}

// MatchCase makes the rest of a regular expression case-sensitive.
const MatchCase = `(?-i)`

// LiteralPrefix is the text before the first character of a regular expression that could mean something else than
// itself; at least "/".
func LiteralPrefix(pattern string) string {
	var text []byte
scan:
	for i := 0; i < len(pattern); i++ {
		c := pattern[i]
		switch {
		case c == '\\' && i+1 < len(pattern) && !isWordByte(pattern[i+1]):
			i++
			c = pattern[i]
		case c == '?' || c == '*' || c == '{': // the character before may be missing
			text = text[:max(0, len(text)-1)]
			break scan
		case strings.IndexByte(`\.+()[]|^$`, c) >= 0:
			break scan
		}
		text = append(text, c)
	}
	if len(text) == 0 {
		return "/"
	}
	return string(text)
}

func isWordByte(c byte) bool {
	return c|0x20 >= 'a' && c|0x20 <= 'z' || c >= '0' && c <= '9' || c == '_' || c >= 0x80
}

// CertainPrefix is what all paths begin with that a pattern, valid or not, may be meant for.
func CertainPrefix(pattern string) string {
	pattern = strings.TrimPrefix(pattern, "^")
	depth := 0
	for i := 0; i < len(pattern); i++ {
		switch pattern[i] {
		case '\\':
			i++
		case '(':
			depth++
		case ')':
			depth--
		case '|':
			if depth <= 0 {
				return "/"
			}
		}
	}
	if text := LiteralPrefix(pattern); strings.HasPrefix(text, "/") {
		return text
	}
	return "/"
}

// ProvenPrefix is what every path begins with that a pattern matches. CertainPrefix alone is a guess that an author can mislead,
// as with "/a/[(]|/b". So a parser must agree, which accepts only what PCRE and RE2 have in common.
func ProvenPrefix(pattern string) string {
	re, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return "/"
	}
	parts := []*syntax.Regexp{re}
	if re.Op == syntax.OpConcat {
		parts = re.Sub
	}
	if parts[0].Op == syntax.OpBeginText && len(parts) > 1 {
		parts = parts[1:]
	}
	parsed := string(parts[0].Rune)
	guessed := CertainPrefix(pattern)
	switch {
	case parts[0].Op != syntax.OpLiteral || parts[0].Flags&syntax.FoldCase != 0:
	case strings.HasPrefix(parsed, guessed):
		return guessed
	case strings.HasPrefix(guessed, parsed):
		return parsed
	}
	return "/"
}

// RegexForms must both compile: "a)(b" does only within a group, and "\Qa" only without.
func RegexForms(pattern string) []string { return []string{pattern, model.WholeRegex(pattern)} }
