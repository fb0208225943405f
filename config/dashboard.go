package config

import (
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"headgate/gateway/redact"
	"headgate/internal/lazyregexp"
)

// Dashboard is the dashboard section of headgate.yaml. It configures the listener that serves both the web dashboard and the admin
// API. An empty Listen turns the listener off.
type Dashboard struct {
	// Address of the dashboard and the API, which both require credentials. "" turns the listener off, and port 0 picks a free port. While
	// the port is in use, the daemon runs without this listener.
	Listen string `mapstructure:"listen" default:"127.0.0.1:9792" values:"loopback address:port" change:"restart" show:"plain" perHost:"true"`

	// URL at which a reverse proxy publishes the dashboard. The dashboard accepts requests only for this hostname and for loopback.
	URL string `mapstructure:"url" values:"https URL" example:"https://edge1.example.com" show:"url" perHost:"true"`

	// Service that leads to the dashboard of this host, for an Ingress that publishes it. The host of dashboard.url is then reserved for
	// this namespace.
	Service string `mapstructure:"service" values:"namespace/name" example:"headgate-system/dashboard" show:"plain" perHost:"true"`

	// Tokens for the API, beside those of headgate token create. role is metrics, viewer or admin. sha256 is the hash of a random token
	// of at least 32 characters; shorter ones are refused.
	Tokens []Token `mapstructure:"tokens" values:"list of {name, role, sha256}" example:"[{name: terraform, role: admin, sha256: 9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08}]" perHost:"true"`
}

// Token lets a program use the API. The configuration holds only its hash.
type Token struct {
	Name   string `mapstructure:"name" json:"Name"`
	Role   string `mapstructure:"role" json:"Role"`
	SHA256 string `mapstructure:"sha256" json:"SHA256"`
}

var (
	httpsOrigin = lazyregexp.New(`^https://[a-z0-9.-]+(:[1-9]\d{0,4})?$`)
	sha256Hex   = lazyregexp.New(`^[0-9a-f]{64}$`)
)

func (d Dashboard) Host() string {
	u, err := url.Parse(d.URL)
	if err != nil {
		return ""
	}
	return u.Hostname()
}

// The listener must be on a loopback address, because it receives credentials and has no TLS. validateDashboard also normalizes d.URL.
func (v *checker) validateDashboard(d *Dashboard) {
	switch a, err := netip.ParseAddrPort(d.Listen); {
	case d.Listen == "":
		if d.URL != "" {
			v.fail("dashboard.url", "dashboard.listen is empty, so the dashboard is off: set dashboard.listen, or remove dashboard.url")
		}
	case err != nil:
		v.fail("dashboard.listen", "%q is not address:port: write 127.0.0.1:9792, or \"\" to turn the dashboard off", d.Listen)
	case !a.Addr().IsLoopback():
		v.fail("dashboard.listen",
			"%s is not a loopback address: write 127.0.0.1:%d; from elsewhere use ssh -L, or publish it with dashboard.url", d.Listen, a.Port())
	}
	if d.URL != "" {
		// Use the form that browsers send in the Origin header: lower case, without a trailing slash or the default port.
		d.URL = strings.TrimSuffix(strings.TrimSuffix(strings.ToLower(d.URL), "/"), ":443")
		if !httpsOrigin.MatchString(d.URL) {
			v.fail("dashboard.url", "%q is not an https URL without a path: write one such as https://edge1.example.com", redact.URL(d.URL))
		}
	}
	if d.Service != "" {
		v.requireMatch("dashboard.service", d.Service, objectKeyPattern, "namespace/name: write one such as headgate-system/dashboard")
		if d.URL == "" {
			v.fail("dashboard.service", "dashboard.url is empty: set it to the URL of the Ingress that leads to this Service")
		}
	}
	for i, t := range d.Tokens {
		key := fmt.Sprintf("dashboard.tokens[%d]", i)
		v.requireMatch(key+".name", t.Name, dnsLabel, "a name: write lower-case letters, digits and '-', such as terraform")
		requireOneOf(v, key+".role", t.Role, "metrics", "viewer", "admin")
		// The message does not quote the value, because the user may have pasted the token instead of its hash.
		if !sha256Hex.MatchString(t.SHA256) {
			v.fail(key+".sha256", "this is not a SHA-256 hash: write the 64 hex digits that `printf %%s \"$TOKEN\" | sha256sum` prints")
		}
		isDuplicate := func(earlier Token) bool { return earlier.Name == t.Name || earlier.SHA256 == t.SHA256 }
		if slices.ContainsFunc(d.Tokens[:i], isDuplicate) {
			v.fail(key, "an earlier token has the same name or hash: keep one")
		}
	}
}
