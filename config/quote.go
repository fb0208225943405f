package config

import (
	"encoding/json"
	"strings"
)

// Quote quotes text for the YAML configuration file. It uses JSON syntax, which is valid YAML.
func Quote(text string) string {
	out, _ := json.Marshal(text) // every string can be encoded
	return string(out)
}

// QuoteList formats texts as a YAML list on one line, such as ["a", "b"].
func QuoteList(texts []string) string {
	quoted := make([]string, len(texts))
	for i, text := range texts {
		quoted[i] = Quote(text)
	}
	return "[" + strings.Join(quoted, ", ") + "]"
}
