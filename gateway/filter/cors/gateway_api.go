package cors

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/filter"
)

// ruleMaxAge is the default maxAge in the Gateway API CRDs, in seconds.
const ruleMaxAge = 5

var ruleOrigin = regexp.MustCompile(`^(\*|https?://(\*|(\*\.)?[a-z0-9.-]{1,253})(:[0-9]{1,5})?)$`)

// fromRule validates the CORS filter of an HTTPRoute rule, and adds it to the rule.
func fromRule(r *filter.Rule, c *gatewayv1.HTTPCORSFilter) {
	join := func(names []string) string {
		return filter.Either(slices.Contains(names, "*"), "*", strings.Join(names, ", "))
	}
	f := Filter{
		Strict: true, Credentials: filter.Or(c.AllowCredentials, false), MaxAge: int(cmp.Or(c.MaxAge, ruleMaxAge)),
		Methods: join(filter.Tokens(r, ".allowMethods", c.AllowMethods)),
		Headers: join(filter.Tokens(r, ".allowHeaders", c.AllowHeaders)),
		Expose:  join(filter.Tokens(r, ".exposeHeaders", c.ExposeHeaders)),
	}
	if c.MaxAge < 0 {
		r.Refuse(".maxAge", "%d is negative; write a number of seconds", c.MaxAge)
	}
	r.AtMost(".allowOrigins", len(c.AllowOrigins), filter.MaxRuleList)
	for i, written := range c.AllowOrigins {
		origin := strings.ToLower(string(written))
		if !ruleOrigin.MatchString(origin) {
			r.Refuse(fmt.Sprintf(".allowOrigins[%d]", i), `%.80q is not an origin; write "*", or one like https://*.example.com:8443`, written)
		}
		// Browsers omit the default port in the Origin header.
		usualPort := filter.Either(strings.HasPrefix(origin, "https:"), ":443", ":80")
		f.Origins = append(f.Origins, strings.TrimSuffix(origin, usualPort))
	}
	r.Add(f)
}
