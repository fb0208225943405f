package config

import (
	"encoding/json"
	"strings"
)

// Quote returns text as a value for a configuration file. It writes JSON, which is a part of YAML.
func Quote(text string) string {
	out, _ := json.Marshal(text) // every string can be encoded
	return string(out)
}

// QuoteList is Quote for a list on one line.
func QuoteList(texts []string) string {
	quoted := make([]string, len(texts))
	for i, text := range texts {
		quoted[i] = Quote(text)
	}
	return "[" + strings.Join(quoted, ", ") + "]"
}
