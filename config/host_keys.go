package config

import (
	"encoding/json"
	"strings"
)

// IsPerHost reports whether a configuration key may have different values on the edge hosts of a group. This applies to keys with the
// tag perHost, and to all keys whose name ends in "File".
func IsPerHost(key string) bool { return strings.HasSuffix(key, "File") || keyNamed(key).perHost }

// GroupWideValues returns the JSON-encoded values that should be equal on all hosts of a group, by key. Hosts compare them to detect
// configuration drift. Default values are omitted, so that a key that only a newer release has does not count as a difference. A
// default is included only if writing it has an effect (see explicit.go). The values may contain secrets.
func (c Config) GroupWideValues() map[string]string {
	values := map[string]string{}
	defaults := Default()
	for _, key := range keyNames() {
		if !IsPerHost(key) && (c.Text(key) != defaults.Text(key) || c.IsExplicitDefault(key)) {
			// JSON is used because, unlike c.Text, it follows pointers. Encoding a configuration value cannot fail.
			text, _ := json.Marshal(c.Value(key))
			values[key] = string(text)
		}
	}
	return values
}
