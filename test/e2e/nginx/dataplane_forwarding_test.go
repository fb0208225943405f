package nginx_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"headgate/gateway/model"
	"headgate/internal/sorted"
)

// forgedProxyHeaders returns headers that backends trust because they expect only a proxy to set them. Each name appears with hyphens
// and with underscores.
func dpForged() map[string]string {
	forged := map[string]string{}
	for _, name := range []string{
		"Forwarded", "X-Forwarded-Prefix", "X-Forwarded-Ssl", "X-Forwarded-User", "X-Forwarded-Client-Cert", "X-Forwarded-By", "X-Forwarded-Server",
		"X-Forwarded-Uri", "X-Forwarded-Method", "X-Original-Url", "X-Rewrite-Url", "X-Client-Ip", "True-Client-Ip", "X-Forwarded-Email",
		"X-Forwarded-Groups", "Ssl-Client-Verify", "Cf-Connecting-Ip", "X-Forwarded-Path", "Client-Ip", "X-Original-Host",
		"X-Ssl-Client-S-Dn", "X-Client-Verify", "X-Userinfo",
		// The proxy does not know these names. It must recognize them by their prefix.
		"X-Forwarded-Roles", "X-Forwarded-Hostname", "X-Auth-Request-Tenant", "Ssl-Client-San", "X-Remote-Extra-Scopes", "X-Webauth-Fullname",
	} {
		forged[name] = "forged"
		forged[strings.ReplaceAll(name, "-", "_")] = "forged"
	}
	return forged
}

// The proxy removes these headers over both HTTP/1.1 and HTTP/2, unless the client is a trusted proxy.
func TestForwardingHeadersOfStrangers(t *testing.T) {
	t.Parallel()
	trust := dpSettings()
	trust.UseForwardedHeaders, trust.TrustedProxies = true, []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	other := trust
	other.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
	named := dpRoute(model.PathPrefix, "/named", "d/a/80")
	named.Profile, named.PeerHost = model.Profile{PeerHost: true}, "a.internal"
	for name, c := range map[string]struct {
		settings model.Settings
		kept     bool
	}{"nobody is trusted": {dpSettings(), false}, "others are trusted": {other, false}, "trusted": {trust, true}} {
		t.Run(name, func(t *testing.T) {
			a := dpNewBackend(t, "a")
			p := dpStart(t, c.settings, named.Profile)
			p.model.Upstreams = sorted.Of(dpUpstream("d/a/80", a))
			p.model.Hosts = []*model.Host{dpHost("p.test", named, dpRoute(model.PathPrefix, "/", "d/a/80"))}
			p.push()
			for _, r := range []dpRequest{{path: "/"}, {path: "/", tls: true, http2: true}, {path: "/named"}} {
				r.host, r.header = "p.test", dpForged()
				r.header["X-Application"] = "kept"
				got := p.do(r)
				if !got.Echoed() || got.Echo.Header.Get("X-Application") != "kept" {
					t.Fatalf("%+v: %d %s", r, got.Status, got.Body)
				}
				for header := range dpForged() {
					want := c.kept && !strings.Contains(header, "_") // nginx ignores names with underscores
					if have := got.Echo.Header.Get(header) != ""; have != want {
						t.Errorf("%s: %s reached the backend: %v, want %v", r.path, header, have, want)
					}
				}
			}
		})
	}
}

// X-Forwarded-Port must name the port that the client used. That port differs from the listener's port if the configuration names
// other public ports, as behind NAT, or if a trusted proxy reports a port or a scheme. The default public HTTPS port is 443.
func TestPortOfClients(t *testing.T) {
	t.Parallel()
	trust := dpSettings()
	trust.UseForwardedHeaders, trust.TrustedProxies = true, []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	published := dpSettings()
	published.HTTPPort, published.RedirectPort = 80, 8443 // the public ports for HTTP and HTTPS
	type asked struct {
		tls    bool
		header map[string]string
		want   string // "" means the actual port of the HTTP listener
	}
	proto := func(scheme string) map[string]string { return map[string]string{"X-Forwarded-Proto": scheme} }
	for _, c := range []struct {
		name     string
		settings model.Settings
		asked    []asked
	}{
		{"nobody is trusted", dpSettings(), []asked{
			{true, nil, "443"}, {false, nil, ""}, {false, map[string]string{"X-Forwarded-Port": "1", "X-Forwarded-Proto": "https"}, ""},
		}},
		{"published", published, []asked{{false, nil, "80"}, {true, nil, "8443"}}},
		{"trusted", trust, []asked{
			{true, nil, "443"}, {false, nil, ""}, {false, proto("https"), "443"}, {false, proto("wss"), "443"}, {true, proto("http"), "80"},
			{false, map[string]string{"X-Forwarded-Proto": "https", "X-Forwarded-Host": "p.test:8443"}, "8443"},
			{false, map[string]string{"X-Forwarded-Proto": "https", "X-Forwarded-Host": "[2001:db8::1]"}, "443"},
			{false, map[string]string{"X-Forwarded-Proto": "https", "X-Forwarded-Port": "4443"}, "4443"},
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			p, _ := dpServe(t, c.settings, dpHost("p.test", dpRoute(model.PathPrefix, "/", "d/a/80")))
			for _, a := range c.asked {
				want := a.want
				if want == "" {
					want = fmt.Sprint(p.http.Port())
				}
				got := p.do(dpRequest{host: "p.test", path: "/", tls: a.tls, header: a.header})
				if !got.Echoed() || got.Echo.Header.Get("X-Forwarded-Port") != want {
					t.Errorf("%+v: %d %s, want port %s", a, got.Status, got.Body, want)
				}
			}
		})
	}
}
