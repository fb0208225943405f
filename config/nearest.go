package config

import (
	"strings"

	"headgate/internal/spelling"
)

// hint gives ": did you mean …?" when one of the candidates is near, else "".
func hint(word string, candidates []string) string {
	best := ""
	distance := len(word)/3 + 1
	for _, c := range candidates {
		if strings.EqualFold(c, word) || strings.EqualFold(lastSegment(c), lastSegment(word)) {
			return ": write " + c
		}
		if d := spelling.Distance(strings.ToLower(word), strings.ToLower(c)); d <= distance && (best == "" || d < distance) {
			best = c
			distance = d
		}
	}
	if best == "" {
		return ": 'headgate help keys' lists the keys"
	}
	return ": did you mean " + best + "?"
}

func lastSegment(key string) string { return key[strings.LastIndexByte(key, '.')+1:] }
