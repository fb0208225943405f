package config

import "slices"

// headgate makes exceptions to the defaults of these keys, but not to a value that the administrator has set. For example, a watch on
// an HTTPRoute may be silent for an hour, unless the file says "readTimeout: 60s".
const (
	ReadTimeoutKey      = "upstreams.readTimeout"
	NextUpstreamKey     = "upstreams.nextUpstream"
	RequestBufferingKey = "ingressDefaults.proxyRequestBuffering"
)

func keysWithExceptions() []string {
	return []string{ReadTimeoutKey, NextUpstreamKey, RequestBufferingKey}
}

// IsExplicitDefault reports whether the administrator has set one of the keys above to its default value.
func (c Config) IsExplicitDefault(key string) bool { return slices.Contains(c.ExplicitDefaults, key) }

// NoteExplicit records that the key's current value comes from the administrator. It ignores keys for which that makes no difference.
func (c *Config) NoteExplicit(key string) {
	if slices.Contains(keysWithExceptions(), key) && !c.IsExplicitDefault(key) && c.Text(key) == Default().Text(key) {
		c.ExplicitDefaults = append(slices.Clip(c.ExplicitDefaults), key) // copies of c share the old list
	}
}
