package config

import (
	"net/mail"
	"net/netip"
	"net/url"
	"path/filepath"
	"slices"
	"strings"

	"headgate/gateway/model"
)

// ACME orders and renews certificates; an empty Email turns it off.
type ACME struct {
	Email              string    `mapstructure:"email"`
	CA                 string    `mapstructure:"ca"`
	CAFile             string    `mapstructure:"caFile"`
	Profile            string    `mapstructure:"profile"`
	EAB                EAB       `mapstructure:"eab"`
	Challenge          Challenge `mapstructure:"challenge"`
	Domains            []string  `mapstructure:"domains"`
	Namespaces         []string  `mapstructure:"namespaces"`
	Wildcards          []string  `mapstructure:"wildcards"`
	OrdersPerNamespace int       `mapstructure:"ordersPerNamespace"`
	SecretNamespace    string    `mapstructure:"secretNamespace"`
	DNS                ACMEDNS   `mapstructure:"dns"`
}

// EAB binds the account to one that the CA knows (RFC 8555 section 7.3.4).
type EAB struct {
	KeyID   string `mapstructure:"keyID"`
	KeyFile string `mapstructure:"keyFile"`
}

// ACMEDNS says how TXT records are written. At most one of RFC2136, CloudflareTokenFile and Hook is set.
type ACMEDNS struct {
	Domains             []string `mapstructure:"domains"`
	RFC2136             RFC2136  `mapstructure:"rfc2136"`
	CloudflareTokenFile string   `mapstructure:"cloudflareTokenFile"`
	Hook                string   `mapstructure:"hook"`
}

// RFC2136 is a name server that takes signed updates.
type RFC2136 struct {
	Server    string `mapstructure:"server"`
	KeyName   string `mapstructure:"keyName"`
	KeyFile   string `mapstructure:"keyFile"`
	Algorithm string `mapstructure:"algorithm"`
}

// Challenge is how the CA checks a name.
type Challenge string

// The challenges, by their names in ACME.
const (
	HTTP01    Challenge = "http-01"
	TLSALPN01 Challenge = "tls-alpn-01"
	DNS01     Challenge = "dns-01"
)

func acmeDefaults() ACME {
	return ACME{
		CA: "letsencrypt", Challenge: HTTP01, OrdersPerNamespace: 100, SecretNamespace: "headgate-acme",
		DNS: ACMEDNS{RFC2136: RFC2136{Algorithm: "hmac-sha256"}},
	}
}

// Enabled reports whether certificates are ordered.
func (a ACME) Enabled() bool { return a.Email != "" }

// Directory is the URL of the CA.
func (a ACME) Directory() string {
	switch a.CA {
	case "letsencrypt":
		return "https://acme-v02.api.letsencrypt.org/directory"
	case "staging":
		return "https://acme-staging-v02.api.letsencrypt.org/directory"
	}
	return a.CA
}

// StoredIn is SecretNamespace, or "" while ACME is off.
func (a ACME) StoredIn() string {
	if !a.Enabled() {
		return ""
	}
	return a.SecretNamespace
}

func (v *checker) acme(a ACME) {
	if address, err := mail.ParseAddress(a.Email); a.Enabled() && (err != nil || address.Address != a.Email) {
		v.fail("acme.email", "%q is not an email address: write one such as ops@example.com", a.Email)
	}
	if u, err := url.Parse(a.Directory()); err != nil || u.Scheme != "https" || u.Host == "" || u.User != nil {
		v.fail("acme.ca", "it is not a CA: write letsencrypt, staging, or the https URL of an ACME directory")
	}
	if !slices.Contains([]Challenge{HTTP01, TLSALPN01, DNS01}, a.Challenge) {
		v.fail("acme.challenge", "%q is not a challenge: write http-01, tls-alpn-01 or dns-01", a.Challenge)
	}
	if (a.EAB.KeyID == "") != (a.EAB.KeyFile == "") {
		v.fail("acme.eab.keyID", "it goes together with acme.eab.keyFile: write both, or neither")
	}
	for _, f := range [][2]string{
		{"caFile", a.CAFile}, {"eab.keyFile", a.EAB.KeyFile}, {"dns.rfc2136.keyFile", a.DNS.RFC2136.KeyFile},
		{"dns.cloudflareTokenFile", a.DNS.CloudflareTokenFile}, {"dns.hook", a.DNS.Hook},
	} {
		if f[1] != "" && !filepath.IsAbs(f[1]) {
			v.fail("acme."+f[0], "it is not an absolute path: write one that begins with /etc/headgate/") // it may be the secret itself
		}
	}
	v.domains("acme.domains", a.Domains, "")
	v.domains("acme.dns.domains", a.DNS.Domains, "")
	v.domains("acme.wildcards", a.Wildcards, "*.")
	for _, namespace := range append([]string{a.SecretNamespace}, a.Namespaces...) {
		if _, ok := ParseKey(namespace + "/a"); !ok {
			key := map[bool]string{true: "acme.secretNamespace", false: "acme.namespaces"}[namespace == a.SecretNamespace]
			v.fail(key, "%q is not a namespace: write a name such as shop", namespace)
		}
	}
	within(v, "acme.ordersPerNamespace", a.OrdersPerNamespace, 1, 100_000)
	v.acmeDNS(a)
}

func (v *checker) domains(key string, list []string, prefix string) {
	for _, text := range list {
		if name, err := model.ParseHostName(text); err != nil || string(name) != text || text == "" || name.Wildcard() != (prefix != "") {
			v.fail(key, "%q is not valid: write a name such as %sexample.com, in lower case", text, prefix)
		}
	}
}

func (v *checker) acmeDNS(a ACME) {
	server := a.DNS.RFC2136
	providers := len(slices.DeleteFunc([]string{server.Server, a.DNS.CloudflareTokenFile, a.DNS.Hook}, func(s string) bool { return s == "" }))
	const choice = "write one of acme.dns.rfc2136.server, acme.dns.cloudflareTokenFile and acme.dns.hook"
	switch {
	case providers > 1:
		v.fail("acme.dns.hook", "there are several ways to change DNS: "+choice)
	case providers == 1:
	case len(a.Wildcards) > 0:
		v.fail("acme.wildcards", "wildcards are proved by DNS: "+choice)
	case len(a.DNS.Domains) > 0:
		v.fail("acme.dns.domains", "there is no way to change DNS: "+choice)
	case a.Challenge == DNS01:
		v.fail("acme.challenge", "there is no way to change DNS: "+choice)
	}
	if server.Server == "" {
		return
	}
	if _, err := netip.ParseAddrPort(server.Server); err != nil {
		v.fail("acme.dns.rfc2136.server", "%q is not address:port: write one such as 192.0.2.53:53", server.Server)
	}
	if server.KeyName == "" || server.KeyFile == "" {
		v.fail("acme.dns.rfc2136.server", "updates must be signed: write acme.dns.rfc2136.keyName and acme.dns.rfc2136.keyFile")
	}
	if bits, is := strings.CutPrefix(server.Algorithm, "hmac-sha"); !is || !slices.Contains([]string{"1", "224", "256", "384", "512"}, bits) {
		v.fail("acme.dns.rfc2136.algorithm", "%q is not known: write hmac-sha256, or the same with 1, 224, 384 or 512", server.Algorithm)
	}
}
