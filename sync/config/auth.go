package config

import (
	"strings"

	"headgate/gateway/filter/all"
)

// GlobalAuth is the external authentication of every Ingress that has none of its own. Values are written as in annotations.
type GlobalAuth struct {
	URL                 string   `mapstructure:"url"`
	Method              string   `mapstructure:"method"`
	SignIn              string   `mapstructure:"signin"`
	SignInRedirectParam string   `mapstructure:"signinRedirectParam"`
	ResponseHeaders     []string `mapstructure:"responseHeaders"`
	RequestRedirect     string   `mapstructure:"requestRedirect"`
	CacheKey            string   `mapstructure:"cacheKey"`
	CacheDuration       string   `mapstructure:"cacheDuration"`
	AlwaysSetCookie     bool     `mapstructure:"alwaysSetCookie"`
	Snippet             string   `mapstructure:"snippet"`
	// Closed is set if a ConfigMap asks for an authentication that cannot be read. The paths that need it answer 503.
	Closed bool `mapstructure:"-"`
}

// authSetting is a key below globalAuth and the annotation that it stands for.
type authSetting struct{ key, annotation, value string }

func (g *GlobalAuth) settings() []authSetting {
	always := ""
	if g.AlwaysSetCookie {
		always = "true"
	}
	return []authSetting{
		{"url", "auth-url", g.URL},
		{"method", "auth-method", g.Method},
		{"signin", "auth-signin", g.SignIn},
		{"signinRedirectParam", "auth-signin-redirect-param", g.SignInRedirectParam},
		{"responseHeaders", "auth-response-headers", strings.Join(g.ResponseHeaders, ",")},
		{"requestRedirect", "auth-request-redirect", g.RequestRedirect},
		{"cacheKey", "auth-cache-key", g.CacheKey},
		{"cacheDuration", "auth-cache-duration", g.CacheDuration},
		{"alwaysSetCookie", "auth-always-set-cookie", always},
		{"snippet", "auth-snippet", strings.TrimSpace(g.Snippet)},
	}
}

// Annotations returns the values by the name of their annotation, or nil without a URL.
func (g *GlobalAuth) Annotations() map[string]string {
	if g.Closed {
		return map[string]string{"auth-url": ""}
	}
	if g.URL == "" {
		return nil
	}
	values := map[string]string{}
	for _, s := range g.settings() {
		values[s.annotation] = s.value
	}
	return values
}

func (v *checker) access(c *Config) {
	_, errs := all.NewReader("").Parse(c.GlobalAuth.Annotations())
	for _, s := range c.GlobalAuth.settings() {
		if err := errs[s.annotation]; err != nil {
			v.fail("globalAuth."+s.key, "%v", err)
		}
	}
	v.each("noAuthLocations", c.NoAuthLocations, urlPath, "a path prefix: write one that begins with '/' and has no spaces")
	within(v, "limitReqStatusCode", c.LimitReqStatusCode, 400, 599)
	within(v, "limitConnStatusCode", c.LimitConnStatusCode, 400, 599)
	oneOf(v, "limitScope", c.LimitScope, HostScope, GroupScope)
	oneOf(v, "snippets", c.Snippets, TranslateSnippets, IgnoreSnippets)
}
