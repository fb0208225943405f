package config

import (
	"strings"

	"headgate/internal/spelling"
)

// suggestKey returns the end of an error message about an unknown configuration key:
//   - ": write X" if the candidate X differs only in case or in its section,
//   - ": did you mean X?" if X is the closest candidate, and at most about a third of the letters differ,
//   - otherwise a pointer to `headgate help keys`.
func suggestKey(word string, candidates []string) string {
	best := ""
	maxDistance := len(word)/3 + 1
	bestDistance := maxDistance + 1
	for _, candidate := range candidates {
		if strings.EqualFold(candidate, word) || strings.EqualFold(lastSegment(candidate), lastSegment(word)) {
			return ": write " + candidate
		}
		distance := spelling.Distance(strings.ToLower(word), strings.ToLower(candidate))
		if distance < bestDistance { // earlier candidates win ties
			best = candidate
			bestDistance = distance
		}
	}
	if best == "" {
		return ": 'headgate help keys' lists the keys"
	}
	return ": did you mean " + best + "?"
}

// lastSegment returns a key without its section, such as "readTimeout" for "upstreams.readTimeout".
func lastSegment(key string) string { return key[strings.LastIndexByte(key, '.')+1:] }
