package model

import "strings"

// caseSensitivePrefix makes a PCRE pattern case-sensitive. The proxy ignores case in path regexes by default.
const caseSensitivePrefix = "(?-i)"

// Lower converts only ASCII letters to lower case, as the proxy does.
func Lower(s string) string {
	b := []byte(s)
	for i, c := range b {
		if c >= 'A' && c <= 'Z' {
			b[i] = c + 'a' - 'A'
		}
	}
	return string(b)
}

// LiteralStart returns the lower-case literal prefix of every path that a regex matches, and the number of pattern bytes that spell it.
// For example, `/API/v\d+` gives "/api/v". The router uses the prefix to skip regexes that cannot match.
// The result is "" if there is no such prefix, or if the pattern is too complex to be sure.
func LiteralStart(pattern string) (text string, length int) {
	rest, _ := strings.CutPrefix(pattern, caseSensitivePrefix)
	if s := shapeOf(rest); !s.plain || s.alternatives {
		return "", 0
	}
	var b strings.Builder
	// Read one literal character at a time, plain or escaped, until the first metacharacter.
	for length < len(rest) {
		c := rest[length]
		size := 1
		if c == '\\' {
			if length+1 == len(rest) || !escapable(rest[length+1]) {
				break
			}
			c = rest[length+1]
			size = 2
		} else if strings.IndexByte(`^$.[]|()?*+{}`, c) >= 0 {
			break
		}
		next := byte(0)
		if length+size < len(rest) {
			next = rest[length+size]
		}
		mayBeOptional := next == '?' || next == '*' || next == '{'
		isASCII := c < 0x80 // only PCRE knows the case folding of other characters
		if mayBeOptional || !isASCII {
			break
		}
		b.WriteByte(c)
		length += size
		if next == '+' {
			break // the character occurs at least once, but the text after it has no fixed position
		}
	}
	if length == 0 {
		return "", 0
	}
	return Lower(b.String()), length + len(pattern) - len(rest) // the length includes caseSensitivePrefix
}

// CanCombineRegex reports whether a pattern can safely be joined with others by "|". Joining lets the proxy rule out dozens of patterns
// in one match. The pattern must have no named groups or back references, whose meaning would change, and no group with a {n} count, which
// compiles to a large size.
func CanCombineRegex(pattern string) bool {
	rest, _ := strings.CutPrefix(pattern, caseSensitivePrefix)
	s := shapeOf(rest)
	return s.plain && !s.unjoinable
}

// regexShape holds the facts about a PCRE pattern that a simple scan can establish.
type regexShape struct {
	plain        bool // false if it has syntax that the scan does not parse: \Q quoting, comments, options or nested classes
	alternatives bool // there is a "|" outside of all groups
	unjoinable   bool // it has a named group, a back reference, or a group with a {n} count
}

// shapeOf scans a pattern. It gives up at syntax that it does not parse, and then returns the zero value, which is not plain.
func shapeOf(pattern string) regexShape {
	var s regexShape
	depth := 0
	for i := 0; i < len(pattern); i++ {
		switch rest := pattern[i:]; rest[0] {
		case '\\':
			if len(rest) == 1 || strings.IndexByte("QEc", rest[1]) >= 0 { // \Q, \E and \c change how the next bytes are read
				return regexShape{}
			}
			// \1 to \9, \g and \k are back references, and \K resets the start of the match.
			s.unjoinable = s.unjoinable || strings.IndexByte("123456789gkK", rest[1]) >= 0
			i++
		case '[':
			length := classLength(rest)
			if length == 0 {
				return regexShape{}
			}
			i += length - 1
		case '(':
			plain, named := groupKind(rest)
			if !plain {
				return regexShape{}
			}
			s.unjoinable = s.unjoinable || named
			depth++
		case ')':
			depth--
			s.unjoinable = s.unjoinable || strings.HasPrefix(rest, "){")
			if depth < 0 {
				return regexShape{}
			}
		case '|':
			s.alternatives = s.alternatives || depth == 0
		}
	}
	s.plain = depth == 0
	return s
}

// escapable reports whether a backslash followed by c means the literal c. That holds for all ASCII except letters and digits.
func escapable(c byte) bool {
	return c < 0x80 && !isASCIILetterOrDigit(c)
}

func isASCIILetterOrDigit(c byte) bool {
	isLower := 'a' <= c && c <= 'z'
	isUpper := 'A' <= c && c <= 'Z'
	isDigit := '0' <= c && c <= '9'
	return isLower || isUpper || isDigit
}

// classLength returns the length of the character class, such as [a-z], at the start of s. It is 0 if the class is unterminated,
// or has a nested "[" or an unsupported escape.
func classLength(s string) int {
	i := 1
	if strings.HasPrefix(s[i:], "^") {
		i++
	}
	if strings.HasPrefix(s[i:], "]") {
		i++ // a leading "]" is a literal member of the class
	}
	for ; i < len(s); i++ {
		switch s[i] {
		case '\\':
			if i+1 < len(s) && strings.IndexByte("QEc", s[i+1]) >= 0 {
				return 0
			}
			i++
		case '[':
			return 0
		case ']':
			return i + 1
		}
	}
	return 0
}

// groupKind inspects the group at the start of s. plain is false for verbs such as (*UTF) and options such as (?x), which can change
// how the rest is parsed. named is true for (?<name>...).
func groupKind(s string) (plain, named bool) {
	if strings.HasPrefix(s, "(*") {
		return false, false
	}
	kind, special := strings.CutPrefix(s, "(?")
	switch {
	case !special:
		return true, false
	case kind == "" || strings.IndexByte(":=!<>", kind[0]) < 0: // not a non-capturing, lookaround, named or atomic group
		return false, false
	}
	isLookbehind := strings.HasPrefix(kind, "<=") || strings.HasPrefix(kind, "<!")
	return true, kind[0] == '<' && !isLookbehind
}
