package annotations

import (
	"cmp"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// CORS holds enable-cors and its companions.
type CORS struct {
	Enabled, NoCredentials   bool
	Origins                  List
	Methods, Headers, Expose string
	MaxAge                   *int
}

const (
	corsMethods  = "GET, PUT, POST, DELETE, PATCH, OPTIONS"
	corsHeaders  = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization"
	corsMaxAge   = 1728000
	maxCORSBytes = 4096
)

// Step fills in the defaults. Unlike ingress-nginx, it never turns a list of wrong origins into "*".
func (c *CORS) Step() model.CORS {
	step := model.CORS{
		Origins: c.Origins.Entries, Methods: cmp.Or(c.Methods, corsMethods), Headers: cmp.Or(c.Headers, corsHeaders), Expose: c.Expose,
		Credentials: !c.NoCredentials, MaxAge: corsMaxAge,
	}
	if unset := len(step.Origins) == 0 && c.Origins.Skipped == ""; unset || slices.Contains(step.Origins, "*") {
		step.Origins = []string{"*"}
	}
	if c.MaxAge != nil {
		step.MaxAge = *c.MaxAge
	}
	return step
}

var (
	corsOrigin     = regexp.MustCompile(`^(\*|null|[a-z][a-z0-9+.-]{0,31}://(\*\.)?[a-z0-9.-]{1,253}(:[0-9]{1,5})?)$`)
	corsMethodList = regexp.MustCompile(`^[A-Za-z][A-Za-z, ]*$`)
	corsHeaderList = regexp.MustCompile(`^\w[\w, -]*$`)
	corsExposeList = regexp.MustCompile(`^[\w*][\w*, -]*$`)
)

func parseCORSOrigin(word string) (string, error) {
	origin := model.Lower(word)
	if !corsOrigin.MatchString(origin) {
		return "", fmt.Errorf("%s is not an origin; write scheme, host and perhaps port without a path, such as https://shop.example.com", problem.Quote(word))
	}
	return origin, nil
}

// inNameLists makes a parse function for a list that becomes the value of a header.
func inNameLists(form *regexp.Regexp, field func(*CORS) *string) func(string, *Values) error {
	return func(value string, into *Values) error {
		value = strings.Join(strings.Fields(value), " ")
		if len(value) > maxCORSBytes || !form.MatchString(value) {
			return fmt.Errorf("%s is not a list of names; write each name, separated by commas, in at most %d bytes", problem.Quote(value), maxCORSBytes)
		}
		*field(&into.CORS) = value
		return nil
	}
}

func corsFamily() []Annotation {
	family := []Annotation{{
		Name: "cors-allow-origin",
		Doc: "Origins that get the CORS headers. Other requests are served without them. A wrong entry is ignored; if all are wrong, no " +
			"origin is allowed. With a list, responses carry Vary: Origin.",
		Values:  fmt.Sprintf(`"*", or up to %d of scheme://host[:port] and "null", separated by commas; "*." in front of a host stands for one label`, maxEntries),
		Default: "*", Example: "https://shop.example.com, https://*.example.org:8443", Risk: Medium,
		parse:   inLists(parseCORSOrigin, func(v *Values) *List { return &v.CORS.Origins }),
		skipped: func(v *Values) string { return v.CORS.Origins.Skipped },
	}, {
		Name: "cors-allow-methods", Doc: "Value of Access-Control-Allow-Methods.",
		Values: "methods, separated by commas", Default: corsMethods, Example: "GET, POST", Risk: Medium,
		parse: inNameLists(corsMethodList, func(c *CORS) *string { return &c.Methods }),
	}, {
		Name: "cors-allow-headers", Doc: "Value of Access-Control-Allow-Headers.",
		Values: "header names, separated by commas", Default: corsHeaders, Example: "Content-Type, X-Api-Key", Risk: Medium,
		parse: inNameLists(corsHeaderList, func(c *CORS) *string { return &c.Headers }),
	}, {
		Name: "cors-expose-headers", Doc: "Value of Access-Control-Expose-Headers.",
		Values: `header names or "*", separated by commas`, Default: "none", Example: "X-Total-Count", Risk: Medium,
		parse: inNameLists(corsExposeList, func(c *CORS) *string { return &c.Expose }),
	}, {
		Name: "cors-allow-credentials", Doc: "Sends Access-Control-Allow-Credentials.",
		Values: boolValues, Default: "true", Example: "false", Risk: Low,
		parse: inBooleans(func(v *Values, on bool) { v.CORS.NoCredentials = !on }),
	}, {
		Name: "cors-max-age", Doc: "Seconds for which a browser may cache the answer to a preflight request.",
		Values: numberValues(0, math.MaxInt32), Default: strconv.Itoa(corsMaxAge), Example: "600", Risk: Low,
		parse: inNumbers(0, math.MaxInt32, func(v *Values, n int) { v.CORS.MaxAge = &n }),
	}}
	for i := range family {
		family[i].Scope, family[i].lenient = Paths, true
		family[i].idle = idleIf(`enable-cors is not "true"`, func(v *Values) bool { return !v.CORS.Enabled })
	}
	return append(family, Annotation{
		Name: "enable-cors",
		Doc: "Adds the CORS headers to all responses for an allowed origin, including errors, and answers its OPTIONS requests with 204, " +
			"before redirects, limits and authentication.",
		Values: boolValues, Default: "false", Example: "true", Risk: Low, Scope: Paths, lenient: true,
		parse: inBooleans(func(v *Values, on bool) { v.CORS.Enabled = on }),
	})
}
