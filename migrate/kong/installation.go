package kong

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"

	"headgate/migrate/frame"
	"headgate/migrate/report"
)

// guardingDirective finds the settings that put a directive into nginx.conf which may refuse clients of the proxy.
var guardingDirective = regexp.MustCompile(`^nginx_(http|proxy|location|stream|sproxy)_(include|allow|deny|return|auth_|ssl_verify_client|.*_by_lua)`)

// readInstallations looks for what restricts all routes, in the pods of the proxy and in the values of its chart.
func (c *converter) readInstallations() {
	for _, o := range append(c.Objects("Deployment"), c.Objects("DaemonSet")...) {
		pod := o.Get("spec.template")
		settings := map[string]frame.Field{}
		for _, container := range pod.Get("spec.containers").Items() {
			for _, variable := range container.Key("env").Items() {
				if name, is := strings.CutPrefix(peek(variable.Key("name")), "KONG_"); is {
					settings[strings.ToLower(name)] = variable.Key("value")
				}
			}
		}
		if _, listens := settings["proxy_listen"]; listens && peek(settings["proxy_listen"]) != "off" || settings["database"].Exists() && !listens {
			c.readSettings(settings)
			for _, s := range c.Exposure(o) {
				c.readSourceRanges(s.Field)
			}
		}
	}
	if c.Runs() {
		return
	}
	for _, values := range c.Values() {
		settings := map[string]frame.Field{}
		for _, name := range values.Key("env").Keys() {
			settings[strings.ToLower(name)] = values.Key("env").Key(name)
		}
		c.readSettings(settings)
		if values.Get("deployment.kong.enabled").Peek() != false { // a release may have only the controller
			for _, s := range c.ChartExposure(values, values.Key("proxy")) {
				c.readSourceRanges(s.Field)
			}
		}
		c.readSourceRanges(values.Key("proxy"))
		if field := values.Key("extraObjects"); strings.Contains(report.Compact(field.Peek()), kindClusterPlugin) {
			c.CloseAll(field, "the chart makes a %s, which may restrict all routes; move it into the input, or read the cluster", kindClusterPlugin)
		}
	}
}

// readSettings takes those of kong.conf. One whose value comes from elsewhere is there without a text.
func (c *converter) readSettings(settings map[string]frame.Field) {
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		if guardingDirective.MatchString(name) {
			c.CloseAll(settings[name], "the directive of %s may restrict access; write an EdgePolicy in its place, and remove it from the input", name)
		}
	}
	trusted, has := settings["trusted_ips"]
	if !has {
		return
	}
	networks := list(peek(trusted))
	header := cmp.Or(peek(settings["real_ip_header"]), "X-Real-IP")
	if len(networks) == 0 || header == "proxy_protocol" || slices.ContainsFunc(networks, func(n string) bool { return strings.HasSuffix(n, "/0") }) {
		trusted.Differs("headgate sees the address of a proxy in front of it, until trustedProxies of headgate.yaml names its networks")
		c.seesOnlyProxy = true
		return
	}
	c.Set(trusted, "trustedProxies", networks...)
	c.Set(trusted, "useForwardedHeaders", "true")
	c.Set(trusted, "headers.forwardedFor", header)
	c.trustsProxy = true
}

// readSourceRanges takes the proxy's Service, or the values that describe it.
func (c *converter) readSourceRanges(service frame.Field) {
	for _, ranges := range frame.SourceRangesIn(service) {
		if c.trustsProxy || len(c.sourceRanges) > 0 {
			c.CloseAll(ranges, "it is not converted beside trusted_ips or a second list; restrict the address in a firewall, and remove it from the input")
			return
		}
		c.sourceRanges = []*frame.Policy{c.Policy(ranges, "kong-clients", frame.Map{"clients": frame.Map{"allow": frame.NetworksOf(ranges)}})}
	}
}
