package textfile

import (
	"strings"
	"unicode"
)

// Printable replaces each control character, so that the text of others neither begins a line nor instructs a terminal.
func Printable(text string, replacement rune) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return replacement
		}
		return r
	}, text)
}
