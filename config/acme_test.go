package config

import (
	"strings"
	"testing"
)

func loadACMETestConfig(t *testing.T, text string) (Config, error) {
	t.Helper()
	var noOverrides []Override
	return Load(writeConfigFile(t, text), noOverrides, SourceOptional)
}

// "hidden" stands for a secret that was pasted into the wrong key, and must not appear in any error.
func TestACMEValidation(t *testing.T) {
	const unclosedRFC2136 = `rfc2136: {server: "192.0.2.53:53", keyName: k, keyFile: /k` // each case adds the closing brace
	for text, want := range map[string]string{
		`ca: staging, domains: [example.com], namespaces: [shop], eab: {keyID: a, keyFile: /k}`: "",
		`challenge: dns-01, wildcards: ["*.example.com"], dns: {` + unclosedRFC2136 + `}}`:      "",

		`ca: "http://ca.test/directory"`:                        "acme.ca",
		`ca: "https://ann:hidden@ca.test/directory"`:            "acme.ca",
		`caFile: root.pem`:                                      "acme.caFile",
		`challenge: http`:                                       "acme.challenge",
		`challenge: dns-01`:                                     "no DNS provider is configured",
		`eab: {keyID: a}`:                                       "write both",
		`eab: {keyID: a, keyFile: hidden}`:                      "acme.eab.keyFile",
		`domains: ["*.example.com"]`:                            "acme.domains",
		`domains: [Example.com]`:                                "lower case",
		`domains: [""]`:                                         "acme.domains",
		`namespaces: [a/b]`:                                     "acme.namespaces",
		`secretNamespace: "@acme"`:                              "acme.secretNamespace",
		`keyType: rsa`:                                          "rsa-2048",
		`certificatesPerDomain: -1`:                             "acme.certificatesPerDomain",
		`ordersPerNamespace: 0`:                                 "acme.ordersPerNamespace",
		`wildcards: ["*.example.com"]`:                          "need a DNS provider",
		`wildcards: [example.com], dns: {hook: /h}`:             "such as *.example.com",
		`dns: {domains: [example.com]}`:                         "no DNS provider is configured",
		`dns: {hook: /h, cloudflareTokenFile: /t}`:              "more than one DNS provider",
		`dns: {cloudflareTokenFile: hidden}`:                    "acme.dns.cloudflareTokenFile",
		`dns: {rfc2136: {server: "192.0.2.53:53"}}`:             "must be signed",
		`dns: {rfc2136: {server: ns, keyName: k, keyFile: /k}}`: "is not address:port",
		`dns: {` + unclosedRFC2136 + `, algorithm: hmac-md5}}`:  "acme.dns.rfc2136.algorithm",

		`challenge: dns-01, dns: {acmeSh: {provider: dns_cf}, propagationTimeout: 1h}`: "",

		`dns: {acmeSh: {provider: dns_cf}, hook: /h}`:                "more than one DNS provider",
		`dns: {acmeSh: {provider: "dns_cf/../x"}}`:                   "such as dns_hetzner",
		`dns: {acmeSh: {credentialsFile: /c}}`:                       "acme.dns.acmeSh.provider",
		`dns: {acmeSh: {provider: dns_cf, credentialsFile: hidden}}`: "acme.dns.acmeSh.credentialsFile",
		`dns: {acmeSh: {provider: dns_cf, program: acme.sh}}`:        "acme.dns.acmeSh.program",
		`dns: {propagationTimeout: 61m}`:                             "acme.dns.propagationTimeout",
	} {
		_, err := loadACMETestConfig(t, "acme: {email: ops@example.com, "+text+"}")
		if want == "" {
			if err != nil {
				t.Errorf("%s: unexpected error: %v", text, err)
			}
			continue
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", text, err, want)
		} else if strings.Contains(err.Error(), "hidden") {
			t.Errorf("%s: the error reveals the secret: %v", text, err)
		}
	}
	_, err := loadACMETestConfig(t, `acme: {email: "Ops <ops@example.com>"}`)
	if err == nil || !strings.Contains(err.Error(), "acme.email") {
		t.Errorf("an address with a display name: got %v, want an error about acme.email", err)
	}
}

func TestACMEResolversDefaultToPort53(t *testing.T) {
	c, err := loadACMETestConfig(t, "acme: {dns: {resolvers: [192.0.2.53]}}")
	if err != nil || len(c.ACME.DNS.Resolvers) != 1 || c.ACME.DNS.Resolvers[0].String() != "192.0.2.53:53" {
		t.Errorf("resolvers %v, error %v", c.ACME.DNS.Resolvers, err)
	}
}
