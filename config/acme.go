package config

import (
	"net/mail"
	"net/url"
	"path/filepath"
	"slices"

	"headgate/gateway/model"
)

// ACME is the acme section of headgate.yaml. An empty Email turns the feature off.
type ACME struct {
	// Contact address that is sent to the CA. Setting it turns on [certificates from ACME](../applications/certificates.md), and accepts
	// the CA's terms of service.
	Email string `mapstructure:"email" values:"email address" example:"ops@example.com" change:"restart"`

	// The CA to order from: Let's Encrypt, its staging environment, or the directory URL of another CA. After a change, headgate orders
	// all certificates again.
	CA string `mapstructure:"ca" default:"letsencrypt" values:"letsencrypt, staging or an https URL" change:"restart" show:"plain"`

	// PEM file with the root certificate that verifies the ACME server. If empty, the system's CAs are used.
	CAFile string `mapstructure:"caFile" values:"absolute path" example:"/etc/headgate/acme-root.pem" change:"restart" show:"plain" path:"input"`

	// Certificate profile to request. For example, shortlived at Let's Encrypt gives certificates that are valid for six days. If empty,
	// the CA uses its default.
	Profile string `mapstructure:"profile" values:"name" example:"shortlived" change:"restart" show:"plain"`

	// The type of the certificates' keys. A change applies to each certificate at its next renewal.
	KeyType KeyType `mapstructure:"keyType" default:"ecdsa-p256" enum:"ecdsa-p256, ecdsa-p384, rsa-2048, rsa-3072, rsa-4096" change:"restart" show:"plain"`

	EAB EAB `mapstructure:"eab"`

	// How the CA checks a name: on port 80, on port 443, or in DNS.
	Challenge Challenge `mapstructure:"challenge" default:"http-01" values:"http-01, tls-alpn-01, dns-01" change:"restart" show:"plain"`

	// Hostnames in these domains, including subdomains, get a certificate without the annotation headgate.io/acme, unless they reference a
	// TLS Secret.
	Domains []string `mapstructure:"domains" values:"list of domains" example:"[example.com]" change:"restart" show:"plain"`

	// Hostnames served from these namespaces get a certificate without the annotation headgate.io/acme, unless they reference a TLS
	// Secret.
	Namespaces []string `mapstructure:"namespaces" values:"list of namespaces" example:"[shop]" change:"restart" show:"plain"`

	// The only wildcard names for which headgate may order certificates. Each certificate is also used for the hostnames that it covers.
	// Requires acme.dns.
	Wildcards []string `mapstructure:"wildcards" values:"list of wildcards" example:"[\"*.apps.example.com\"]" change:"restart" show:"plain"`

	// How many new names one namespace may order in three hours. Renewals do not count.
	OrdersPerNamespace int `mapstructure:"ordersPerNamespace" default:"100" range:"1–100000" change:"restart"`

	// How many new certificates the CA issues for one registered domain in a week. The namespaces share them. 0: 50 with letsencrypt,
	// and no limit with other CAs.
	CertificatesPerDomain int `mapstructure:"certificatesPerDomain" default:"0" range:"0–1000000" change:"restart"`

	// Where account and certificates are stored in a cluster. The hosts may write all Secrets there, so keep nothing else
	// in it.
	SecretNamespace string `mapstructure:"secretNamespace" default:"headgate-acme" values:"namespace" change:"restart" show:"plain"`

	DNS ACMEDNS `mapstructure:"dns"`
}

// EAB configures external account binding, which links the ACME account to an existing customer account at the CA (RFC 8555 section
// 7.3.4).
type EAB struct {
	// External account binding: the key ID that the CA has given you.
	KeyID string `mapstructure:"keyID" values:"text" example:"kid-1" change:"restart"`

	// File with the HMAC key for external account binding, in base64url.
	KeyFile string `mapstructure:"keyFile" values:"absolute path" example:"/etc/headgate/acme-eab.key" change:"restart" show:"plain" path:"input"`
}

// Challenge is the method by which the CA verifies that the gateway controls a host name.
type Challenge string

// The challenges, by their names in ACME.
const (
	HTTP01    Challenge = "http-01"
	TLSALPN01 Challenge = "tls-alpn-01"
	DNS01     Challenge = "dns-01"
)

// KeyType is the algorithm and size of a certificate's key.
type KeyType string

// The values of acme.keyType.
const (
	ECDSAP256 KeyType = "ecdsa-p256"
	ECDSAP384 KeyType = "ecdsa-p384"
	RSA2048   KeyType = "rsa-2048"
	RSA3072   KeyType = "rsa-3072"
	RSA4096   KeyType = "rsa-4096"
)

func (a ACME) UsesLetsEncrypt() bool {
	letsEncrypt := ACME{CA: "letsencrypt"}
	return a.Directory() == letsEncrypt.Directory()
}

// DomainLimit returns how many new certificates the CA issues for one registered domain in a week, or 0 if it has no such limit.
func (a ACME) DomainLimit() int {
	if a.CertificatesPerDomain == 0 && a.UsesLetsEncrypt() {
		const letsEncryptWeeklyLimit = 50
		return letsEncryptWeeklyLimit
	}
	return a.CertificatesPerDomain
}

func (a ACME) Enabled() bool { return a.Email != "" }

func (a ACME) Directory() string {
	switch a.CA {
	case "letsencrypt":
		return "https://acme-v02.api.letsencrypt.org/directory"
	case "staging":
		return "https://acme-staging-v02.api.letsencrypt.org/directory"
	}
	return a.CA
}

func (a ACME) StorageNamespace() string {
	if !a.Enabled() {
		return ""
	}
	return a.SecretNamespace
}

func (v *checker) validateACME(a ACME) {
	// Require a bare address. The parser would also accept "Name <ops@example.com>".
	address, err := mail.ParseAddress(a.Email)
	isBareAddress := err == nil && address.Address == a.Email
	if a.Enabled() && !isBareAddress {
		v.fail("acme.email", "%q is not an email address: write one such as ops@example.com", a.Email)
	}
	directory, err := url.Parse(a.Directory())
	isHTTPS := err == nil && directory.Scheme == "https" && directory.Host != ""
	if !isHTTPS || directory.User != nil {
		v.fail("acme.ca", "the value is not a known CA: write letsencrypt, staging, or the https URL of an ACME directory")
	}
	if !slices.Contains([]Challenge{HTTP01, TLSALPN01, DNS01}, a.Challenge) {
		v.fail("acme.challenge", "%q is not a challenge: write http-01, tls-alpn-01 or dns-01", a.Challenge)
	}
	hasKeyID, hasKeyFile := a.EAB.KeyID != "", a.EAB.KeyFile != ""
	if hasKeyID != hasKeyFile {
		v.fail("acme.eab.keyID", "acme.eab.keyID and acme.eab.keyFile must be set together: write both, or neither")
	}
	for _, entry := range []struct{ key, path string }{
		{"caFile", a.CAFile}, {"eab.keyFile", a.EAB.KeyFile}, {"dns.rfc2136.keyFile", a.DNS.RFC2136.KeyFile},
		{"dns.cloudflareTokenFile", a.DNS.CloudflareTokenFile}, {"dns.hook", a.DNS.Hook},
		{"dns.acmeSh.credentialsFile", a.DNS.AcmeSh.CredentialsFile}, {"dns.acmeSh.program", a.DNS.AcmeSh.Program},
	} {
		if entry.path != "" && !filepath.IsAbs(entry.path) {
			// The message does not quote the value, because the user may have pasted the secret instead of its path.
			v.fail("acme."+entry.key, "it is not an absolute path: write one that begins with /etc/headgate/")
		}
	}
	v.validateDomains("acme.domains", a.Domains, "")
	v.validateDomains("acme.dns.domains", a.DNS.Domains, "")
	v.validateDomains("acme.wildcards", a.Wildcards, "*.")
	for _, namespace := range append([]string{a.SecretNamespace}, a.Namespaces...) {
		// ParseKey expects "namespace/name", so a dummy name is added.
		if _, ok := ParseKey(namespace + "/a"); !ok {
			key := "acme.namespaces"
			if namespace == a.SecretNamespace {
				key = "acme.secretNamespace"
			}
			v.fail(key, "%q is not a namespace: write a name such as shop", namespace)
		}
	}
	v.validateACMEDNS(a)
}

// prefix is "*." if every name must be a wildcard, and "" if none may be.
func (v *checker) validateDomains(key string, list []string, prefix string) {
	wantWildcard := prefix != ""
	for _, text := range list {
		name, err := model.ParseHostName(text)
		isCanonical := err == nil && string(name) == text // the parser normalizes a name
		if text == "" || !isCanonical || name.Wildcard() != wantWildcard {
			v.fail(key, "%q is not valid: write a name such as %sexample.com, in lower case", text, prefix)
		}
	}
}
