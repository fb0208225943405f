package model

import "strings"

// inCase stands before a pattern that regards case, where the proxy compares without.
const inCase = "(?-i)"

// Lower changes letters of ASCII alone, as the proxy does.
func Lower(s string) string {
	b := []byte(s)
	for i, c := range b {
		if c >= 'A' && c <= 'Z' {
			b[i] = c + 'a' - 'A'
		}
	}
	return string(b)
}

// LiteralStart gives the text that every path begins with that a pattern of a PathRegex matches, in lower case, and how many bytes
// of the pattern write it. Whoever looks for the one of many patterns that matches can pass over all whose text is another one. It is
// "" where there is no such text, and where the pattern is not simple enough to be sure.
func LiteralStart(pattern string) (text string, length int) {
	rest, _ := strings.CutPrefix(pattern, inCase)
	if s := shapeOf(rest); !s.plain || s.alternatives {
		return "", 0
	}
	var b strings.Builder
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
		after := byte(0)
		if length+size < len(rest) {
			after = rest[length+size]
		}
		if c >= 0x80 || after == '?' || after == '*' || after == '{' {
			break // what may be missing begins nothing; what letters beyond ASCII equal is the proxy's business
		}
		b.WriteByte(c)
		length += size
		if after == '+' {
			break
		}
	}
	if length == 0 {
		return "", 0
	}
	return Lower(b.String()), length + len(pattern) - len(rest)
}

// Joins reports whether a pattern means the same when it is one of several alternatives of a larger one, and takes little room there: it
// names no groups, and repeats none a number of times. The proxy reports on dozens of such patterns at once that none of them matches.
func Joins(pattern string) bool {
	rest, _ := strings.CutPrefix(pattern, inCase)
	s := shapeOf(rest)
	return s.plain && !s.refers
}

// shape is what can be said about a pattern without being a PCRE.
type shape struct {
	plain        bool // false where quotes, comments, options or classes within classes would have to be understood
	alternatives bool // there is a "|" outside of all groups
	refers       bool // something in it refers to groups, or repeats one a number of times
}

func shapeOf(pattern string) shape {
	var s shape
	depth := 0
	for i := 0; i < len(pattern); i++ {
		switch rest := pattern[i:]; rest[0] {
		case '\\':
			if len(rest) == 1 || strings.IndexByte("QEc", rest[1]) >= 0 {
				return shape{}
			}
			s.refers = s.refers || strings.IndexByte("123456789gkK", rest[1]) >= 0
			i++
		case '[':
			length := classLength(rest)
			if length == 0 {
				return shape{}
			}
			i += length - 1
		case '(':
			plain, named := groupKind(rest)
			if !plain {
				return shape{}
			}
			s.refers = s.refers || named
			depth++
		case ')':
			depth--
			s.refers = s.refers || strings.HasPrefix(rest, "){")
			if depth < 0 {
				return shape{}
			}
		case '|':
			s.alternatives = s.alternatives || depth == 0
		}
	}
	s.plain = depth == 0
	return s
}

// escapable reports whether a backslash before c means c itself: so it is for all of ASCII but letters and digits.
func escapable(c byte) bool {
	letter := 'a' <= c|0x20 && c|0x20 <= 'z'
	return c < 0x80 && !letter && (c < '0' || c > '9')
}

// classLength is how long the class at the start of s is; 0 where it has no end, or holds what looks like another one.
func classLength(s string) int {
	i := 1
	if strings.HasPrefix(s[i:], "^") {
		i++
	}
	if strings.HasPrefix(s[i:], "]") {
		i++ // the first one is a member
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

// groupKind reports whether the parenthesis at the start of s opens a group that changes nothing of how the rest is read, and whether
// the group has a name.
func groupKind(s string) (plain, named bool) {
	if strings.HasPrefix(s, "(*") {
		return false, false
	}
	kind, special := strings.CutPrefix(s, "(?")
	switch {
	case !special:
		return true, false
	case kind == "" || strings.IndexByte(":=!<>", kind[0]) < 0:
		return false, false
	}
	return true, kind[0] == '<' && !strings.HasPrefix(kind, "<=") && !strings.HasPrefix(kind, "<!")
}
