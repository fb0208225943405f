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
