package textfile

import (
	"strings"
	"unicode"
)

// Printable replaces each control character, so that untrusted text cannot inject line breaks or terminal escape sequences.
func Printable(text string, replacement rune) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return replacement
		}
		return r
	}, text)
}

// OneLine joins the non-empty lines of a text with semicolons, and replaces all other control characters with spaces.
func OneLine(text string) string {
	lines := strings.FieldsFunc(text, func(r rune) bool { return r == '\r' || r == '\n' })
	return Printable(strings.Join(lines, "; "), ' ')
}

// Shorten limits a text to maxBytes, which must be at least 3. It cuts between characters, and marks the cut with an ellipsis.
func Shorten(text string, maxBytes int) string {
	const ellipsis = "…"
	if len(text) <= maxBytes {
		return text
	}
	return strings.ToValidUTF8(text[:maxBytes-len(ellipsis)], "") + ellipsis
}

// SplitList returns the words of a list that commas or white space separate.
func SplitList(text string) []string { return strings.Fields(strings.ReplaceAll(text, ",", " ")) }
