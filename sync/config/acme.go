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
	// Turns on [certificates from ACME](../howto/certificates.md), and accepts the CA's terms of service. The CA gets this address.
	Email string `mapstructure:"email" values:"email address" example:"ops@example.com" change:"restart"`

	// The CA: Let's Encrypt, its staging environment, or the directory of another one. After a change all certificates are ordered
	// again.
	CA string `mapstructure:"ca" default:"letsencrypt" values:"letsencrypt, staging or an https URL" change:"restart" show:"plain"`

	// PEM file with the root that verifies the CA's own server; empty: the system's.
	CAFile string `mapstructure:"caFile" values:"absolute path" example:"/etc/headgate/acme-root.pem" change:"restart" show:"plain"`

	// The profile that the CA is asked for; empty: its default. Let's Encrypt's shortlived gives six days.
	Profile string `mapstructure:"profile" values:"name" example:"shortlived" change:"restart" show:"plain"`

	EAB EAB `mapstructure:"eab"`

	// How the CA checks a name: on port 80, on port 443, or in DNS.
	Challenge Challenge `mapstructure:"challenge" default:"http-01" values:"http-01, tls-alpn-01, dns-01" change:"restart" show:"plain"`

	// Hosts at or below these get a certificate without the annotation, unless they name a Secret.
	Domains []string `mapstructure:"domains" values:"list of domains" example:"[example.com]" change:"restart" show:"plain"`

	// So do the hosts of these namespaces.
	Namespaces []string `mapstructure:"namespaces" values:"list of namespaces" example:"[shop]" change:"restart" show:"plain"`

	// The only wildcards that may be ordered. Each also serves the hosts that it covers. They need acme.dns.
	Wildcards []string `mapstructure:"wildcards" values:"list of wildcards" example:"[\"*.apps.example.com\"]" change:"restart" show:"plain"`

	// How many new names one namespace may order in three hours. Renewals do not count.
	OrdersPerNamespace int `mapstructure:"ordersPerNamespace" default:"100" range:"1–100000" change:"restart"`

	// Where account and certificates are stored in a cluster. headgate rbac lets the hosts write all Secrets there, so keep nothing else
	// in it.
	SecretNamespace string `mapstructure:"secretNamespace" default:"headgate-acme" values:"namespace" change:"restart" show:"plain"`

	DNS ACMEDNS `mapstructure:"dns"`
}

// EAB binds the account to one that the CA knows (RFC 8555 section 7.3.4).
type EAB struct {
	// External account binding: the key ID that the CA has given you.
	KeyID string `mapstructure:"keyID" values:"text" example:"kid-1" change:"restart"`

	// File with the HMAC key of that binding, in base64url.
	KeyFile string `mapstructure:"keyFile" values:"absolute path" example:"/etc/headgate/acme-eab.key" change:"restart" show:"plain"`
}

// ACMEDNS says how TXT records are written. At most one of RFC2136, CloudflareTokenFile and Hook is set.
type ACMEDNS struct {
	// Names at or below these are checked by dns-01, whatever acme.challenge says.
	Domains []string `mapstructure:"domains" values:"list of domains" example:"[internal.example.com]" change:"restart" show:"plain"`

	RFC2136 RFC2136 `mapstructure:"rfc2136"`

	// File with an API token of Cloudflare that has Zone:Read and DNS:Edit.
	CloudflareTokenFile string `mapstructure:"cloudflareTokenFile" values:"absolute path" example:"/etc/headgate/cloudflare.token" change:"restart" show:"plain"`

	// A program that changes DNS. Its arguments are present or cleanup, the name of the TXT record, and its value.
	Hook string `mapstructure:"hook" values:"absolute path" example:"/etc/headgate/dns-hook" change:"restart" show:"plain" perHost:"true" path:"command"`
}

// RFC2136 is a name server that takes signed updates.
type RFC2136 struct {
	// The name server that takes dynamic updates.
	Server string `mapstructure:"server" values:"address:port" example:"192.0.2.53:53" change:"restart" show:"plain"`

	// The name of its TSIG key.
	KeyName string `mapstructure:"keyName" values:"name" example:"headgate" change:"restart" show:"plain"`

	// File with the secret of that key, in base64.
	KeyFile string `mapstructure:"keyFile" values:"absolute path" example:"/etc/headgate/tsig.key" change:"restart" show:"plain"`

	// The algorithm of that key.
	Algorithm string `mapstructure:"algorithm" default:"hmac-sha256" values:"hmac-sha1, -sha224, -sha256, -sha384, -sha512" change:"restart" show:"plain"`
}

// Challenge is how the CA checks a name.
type Challenge string

// The challenges, by their names in ACME.
const (
	HTTP01    Challenge = "http-01"
	TLSALPN01 Challenge = "tls-alpn-01"
	DNS01     Challenge = "dns-01"
)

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
			key := "acme.namespaces"
			if namespace == a.SecretNamespace {
				key = "acme.secretNamespace"
			}
			v.fail(key, "%q is not a namespace: write a name such as shop", namespace)
		}
	}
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
