package config

import "slices"

// For these configuration keys, it matters whether the administrator has written the default value or left the key out. headgate makes
// exceptions to an implicit default, but never to an explicit value. For example, the default read timeout is 60s, yet a long-running
// watch request on an HTTPRoute may be silent for an hour. Writing "readTimeout: 60s" removes that exception.
const (
	ReadTimeoutKey      = "upstreams.readTimeout"
	NextUpstreamKey     = "upstreams.nextUpstream"
	RequestBufferingKey = "ingressDefaults.proxyRequestBuffering"
	GuardLoosePathsKey  = "guardLoosePaths"
	StrictAnswersKey    = "upstreams.strictAnswers"
)

func keysWithExceptions() []string {
	return []string{ReadTimeoutKey, NextUpstreamKey, RequestBufferingKey, GuardLoosePathsKey, StrictAnswersKey}
}

func (c Config) IsExplicitDefault(key string) bool { return slices.Contains(c.ExplicitDefaults, key) }

// MarkExplicit records that the administrator has set the key. It only has an effect for the keys above, and only if the value equals the
// default. Any other value needs no record, because only the administrator can have set it.
func (c *Config) MarkExplicit(key string) {
	if slices.Contains(keysWithExceptions(), key) && !c.IsExplicitDefault(key) && c.Text(key) == Default().Text(key) {
		// Clip forces a new array, because copies of c share the old one.
		c.ExplicitDefaults = append(slices.Clip(c.ExplicitDefaults), key)
	}
}
