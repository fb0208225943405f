package config

import (
	"encoding/json"
	"strings"
)

// OfHost reports whether a key may rightly differ between the hosts of a group. That is true of all keys that name a file.
func OfHost(key string) bool { return strings.HasSuffix(key, "File") || keyNamed(key).perHost }

// Common returns the values that all hosts of a group should have alike, by key. It leaves out defaults, so that a key that only a newer
// release has makes no difference. The values may hold secrets.
func (c Config) Common() map[string]string {
	values := map[string]string{}
	defaults := Default()
	for _, key := range keyNames() {
		if !OfHost(key) && c.Text(key) != defaults.Text(key) {
			text, _ := json.Marshal(c.Value(key)) // unlike Text, it follows pointers; all values can be encoded
			values[key] = string(text)
		}
	}
	return values
}

// InGroup reports whether this host shares addresses with others.
func (c Config) InGroup() bool { return c.SharesAddresses() && len(c.Gossip.Peers) > 0 }
