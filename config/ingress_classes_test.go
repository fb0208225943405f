package config

import (
	"net/netip"
	"strings"
	"testing"
)

// Each map key is a part of the expected error, or "" if the classes are valid.
func TestIngressClassesAreChecked(t *testing.T) {
	vip := []netip.Addr{netip.MustParseAddr("192.0.2.10")}
	for want, classes := range map[string][]IngressClass{
		"": {{Name: "internal", Addresses: vip, ConfigMap: "a/b", Policies: []DefaultPolicy{{Use: "a/b"}}}, {Name: "traefik"}},

		`ingressClasses[0].name: "a b" is not a class name`:        {{Name: "a b"}},
		`ingressClasses[1].aliases[0]: "a" is already in`:          {{Name: "a"}, {Name: "b", Aliases: []string{"a"}}},
		"ingressClasses[1].addresses[0]: 192.0.2.10 is already in": {{Name: "a", Addresses: vip}, {Name: "b", Addresses: vip}},
		"is not an address that clients can connect to":            {{Name: "a", Addresses: []netip.Addr{netip.IPv4Unspecified()}}},
		"no listener accepts connections on 2001:db8::1":           {{Name: "a", Addresses: []netip.Addr{netip.MustParseAddr("2001:db8::1")}}},
		"ingressClasses[0].configMap: only a class with addresses": {{Name: "a", ConfigMap: "a/b"}},
		`defaultCertificate: "tls" does not name a Secret`:         {{Name: "a", Addresses: vip, DefaultCertificate: "tls"}},
		"ingressClasses[0].policies[0].use":                        {{Name: "a", Policies: []DefaultPolicy{{Use: "base"}}}},
		"already takes the Ingresses without a class": {
			{Name: "a", WatchIngressWithoutClass: true}, {Name: "b", WatchIngressWithoutClass: true},
		},
	} {
		c := Host{NoIPv6: true}.defaults() // the default configuration with only IPv4 listeners, so nothing listens on 2001:db8::1
		c.IngressClasses = classes
		err := c.Check()
		if want == "" {
			if err != nil {
				t.Errorf("%+v: got %v, want no error", classes, err)
			}
			continue
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", classes, err, want)
		}
	}
}
