package config

import (
	"net/netip"
	"slices"

	"headgate/internal/lazyregexp"
)

// ACMEDNS is the acme.dns section of headgate.yaml. It configures the dns-01 challenge, in which headgate proves to a certificate
// authority (CA) that it controls a name by writing a TXT record. RFC2136, CloudflareTokenFile, AcmeSh and Hook are alternative DNS
// providers, of which at most one may be set.
type ACMEDNS struct {
	// These domains and their subdomains are validated with dns-01, regardless of acme.challenge.
	Domains []string `mapstructure:"domains" values:"list of domains" example:"[internal.example.com]" change:"restart" show:"plain"`

	RFC2136 RFC2136 `mapstructure:"rfc2136"`

	// File with an API token of Cloudflare that has Zone:Read and DNS:Edit.
	CloudflareTokenFile string `mapstructure:"cloudflareTokenFile" values:"absolute path" example:"/etc/headgate/cloudflare.token" change:"restart" show:"plain" path:"input"`

	AcmeSh AcmeSh `mapstructure:"acmeSh"`

	// A program that changes DNS. Its arguments are present or cleanup, the name of the TXT record, and its value.
	Hook string `mapstructure:"hook" values:"absolute path" example:"/etc/headgate/dns-hook" change:"restart" show:"plain" perHost:"true" path:"command"`

	// Resolvers that return the public DNS records, used only for ACME. If empty, headgate uses dns.servers or /etc/resolv.conf.
	Resolvers []netip.AddrPort `mapstructure:"resolvers" values:"list of address or address:port" example:"[192.0.2.53]" change:"restart" show:"plain"`

	// The longest wait for a TXT record to reach the name servers, after which the CA is asked anyway. 0s means 3m with rfc2136 and
	// Cloudflare, and 15m with acmeSh and hook.
	PropagationTimeout Duration `mapstructure:"propagationTimeout" default:"0s" range:"0s–1h" example:"30m" change:"restart"`
}

// AcmeSh changes DNS through one of the provider scripts of acme.sh, which the administrator installs.
type AcmeSh struct {
	// The [DNS provider of acme.sh](../applications/wildcard-certificates.md#acmesh) that writes the TXT records.
	Provider string `mapstructure:"provider" values:"name that begins with dns_" example:"dns_hetzner" change:"restart" show:"plain"`

	// File with the provider's variables, one NAME=value on each line.
	CredentialsFile string `mapstructure:"credentialsFile" values:"absolute path" example:"/etc/headgate/dns.env" change:"restart" show:"plain" path:"input"`

	// The script acme.sh, with its folder dnsapi beside it. If empty, headgate looks for acme.sh in PATH.
	Program string `mapstructure:"program" values:"absolute path" example:"/opt/acme.sh/acme.sh" change:"restart" show:"plain" perHost:"true" path:"installed"`
}

// RFC2136 configures a name server that accepts dynamic DNS updates signed with a TSIG key.
type RFC2136 struct {
	// The name server that takes dynamic updates.
	Server string `mapstructure:"server" values:"address:port" example:"192.0.2.53:53" change:"restart" show:"plain"`

	// Name of the TSIG key that signs the DNS updates.
	KeyName string `mapstructure:"keyName" values:"name" example:"headgate" change:"restart" show:"plain"`

	// File with the secret of the TSIG key, in base64.
	KeyFile string `mapstructure:"keyFile" values:"absolute path" example:"/etc/headgate/tsig.key" change:"restart" show:"plain" path:"input"`

	// Algorithm of the TSIG key.
	Algorithm string `mapstructure:"algorithm" default:"hmac-sha256" values:"hmac-sha1, -sha224, -sha256, -sha384, -sha512" change:"restart" show:"plain"`
}

// validateACMEDNS also adds the default port to resolvers that have none.
func (v *checker) validateACMEDNS(a ACME) {
	providerCount := 0
	for _, setting := range []string{a.DNS.RFC2136.Server, a.DNS.CloudflareTokenFile, a.DNS.AcmeSh.Provider, a.DNS.Hook} {
		if setting != "" {
			providerCount++
		}
	}
	const advice = "set exactly one of acme.dns.rfc2136.server, acme.dns.cloudflareTokenFile, acme.dns.acmeSh.provider and acme.dns.hook"
	switch {
	case providerCount > 1:
		v.fail("acme.dns.hook", "more than one DNS provider is configured: "+advice)
	case providerCount == 1:
	case len(a.Wildcards) > 0:
		v.fail("acme.wildcards", "wildcard certificates need a DNS provider for the dns-01 challenge: "+advice)
	case len(a.DNS.Domains) > 0:
		v.fail("acme.dns.domains", "no DNS provider is configured: "+advice)
	case a.Challenge == DNS01:
		v.fail("acme.challenge", "no DNS provider is configured: "+advice)
	}
	v.validateRFC2136(a.DNS.RFC2136)
	v.validateAcmeSh(a.DNS.AcmeSh)
	addDNSPort(a.DNS.Resolvers)
}

// The pattern is strict because the provider's name becomes part of a file name and of a shell function's name.
var acmeShProvider = lazyregexp.New(`^dns_[A-Za-z0-9_]{1,60}$`)

func (v *checker) validateAcmeSh(a AcmeSh) {
	switch {
	case a.Provider == "" && a != AcmeSh{}:
		v.fail("acme.dns.acmeSh.provider", "the provider is missing: write the name of a DNS provider of acme.sh, such as dns_hetzner")
	case a.Provider != "" && !acmeShProvider.MatchString(a.Provider):
		v.fail("acme.dns.acmeSh.provider", "%q is not a DNS provider of acme.sh: write a name such as dns_hetzner, without .sh", a.Provider)
	}
}

func (v *checker) validateRFC2136(server RFC2136) {
	if server.Server == "" {
		return
	}
	if _, err := netip.ParseAddrPort(server.Server); err != nil {
		v.fail("acme.dns.rfc2136.server", "%q is not address:port: write one such as 192.0.2.53:53", server.Server)
	}
	if server.KeyName == "" || server.KeyFile == "" {
		v.fail("acme.dns.rfc2136.server", "updates must be signed: write acme.dns.rfc2136.keyName and acme.dns.rfc2136.keyFile")
	}
	algorithms := []string{"hmac-sha1", "hmac-sha224", "hmac-sha256", "hmac-sha384", "hmac-sha512"}
	if !slices.Contains(algorithms, server.Algorithm) {
		v.fail("acme.dns.rfc2136.algorithm",
			"%q is not a known algorithm: write hmac-sha1, hmac-sha224, hmac-sha256, hmac-sha384 or hmac-sha512", server.Algorithm)
	}
}
