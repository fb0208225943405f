package config

import (
	"slices"
	"strings"

	"headgate/internal/spelling"
)

// suggestKey completes the message about an unknown flag value or variable.
func suggestKey(word string, candidates []string) string {
	return advise(closestKey(word, candidates))
}

// suggestKeyInFile completes the message about the unknown key name in a section, which is "" at the top level. It prints the key as
// the file must have it, because the file does not accept the dotted form.
func suggestKeyInFile(section, name string, candidates []string) string {
	key, isCertain := closestKey(strings.TrimPrefix(section+"."+name, "."), candidates)
	if key == "" || !isCertain && !strings.Contains(name, ".") {
		return advise(key, isCertain)
	}
	if relative, isInSection := strings.CutPrefix(key, section+"."); isInSection || section == "" {
		return advise(nestedForm(relative), isCertain)
	}
	return advise(nestedForm(key)+" at the top level", isCertain)
}

func advise(key string, isCertain bool) string {
	switch {
	case key == "":
		return ": 'headgate help keys' lists the keys"
	case isCertain:
		return ": write " + key
	}
	return ": did you mean " + key + "?"
}

// nestedForm turns "vip.nopreempt" into "vip: {nopreempt: …}".
func nestedForm(key string) string {
	depth := strings.Count(key, ".")
	if depth == 0 {
		return key
	}
	return strings.ReplaceAll(key, ".", ": {") + ": …" + strings.Repeat("}", depth)
}

// closestKey returns "" if no candidate is close. It is certain of a candidate that ends in the same segment as word.
func closestKey(word string, candidates []string) (key string, isCertain bool) {
	maxDistance := len(word)/3 + 1
	namesakes := slices.DeleteFunc(slices.Clone(candidates), func(candidate string) bool {
		return !strings.EqualFold(lastSegment(candidate), lastSegment(word))
	})
	if isCertain = len(namesakes) > 0; isCertain {
		candidates = namesakes
	}
	bestDistance := 0
	for _, candidate := range candidates {
		distance := spelling.Distance(strings.ToLower(word), strings.ToLower(candidate))
		if (isCertain || distance <= maxDistance) && (key == "" || distance < bestDistance) { // earlier candidates win ties
			key, bestDistance = candidate, distance
		}
	}
	return key, isCertain
}

func lastSegment(key string) string { return key[strings.LastIndexByte(key, '.')+1:] }
