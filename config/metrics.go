package config

import (
	"net/netip"
	"slices"
)

// Metrics is the "metrics" section of headgate.yaml.
type Metrics struct {
	// Address that serves Prometheus metrics, read-only, at /metrics. Set "" to turn the listener off.
	Listen string `mapstructure:"listen" default:"127.0.0.1:9790" values:"loopback address:port" change:"restart" show:"plain" perHost:"true"`

	// Count requests by host, Ingress, service, method and status, with their times (headgate_proxy_…). This costs the proxy a few percent
	// of CPU per request. Nothing is counted if metrics.listen and metrics.remote.listen are empty.
	Requests bool `mapstructure:"requests" default:"true"`

	// Also export metrics under the names of ingress-nginx (nginx_ingress_controller_…), for its dashboards and alerts. This doubles the
	// size of a scrape, and costs requests nothing.
	IngressNginx bool `mapstructure:"ingressNginx"`

	Remote RemoteMetrics `mapstructure:"remote"`
}

// RemoteMetrics configures an authenticated HTTPS listener for scrapes from other machines. An empty Listen turns it off.
type RemoteMetrics struct {
	// Address that serves the metrics of the whole host over https, to clients with a token or a client certificate. If empty, the
	// listener is off. headgate scrape-config prints the matching Prometheus configuration.
	Listen string `mapstructure:"listen" values:"address:port" example:"192.0.2.11:9789" change:"restart" show:"plain" perHost:"true"`

	// The networks that may connect to metrics.remote.listen. Pods often arrive with the address of their node.
	Allow []netip.Prefix `mapstructure:"allow" values:"list of CIDRs" example:"[10.0.0.0/24]" show:"plain"`

	// PEM file with the certificate chain of metrics.remote.listen, read for each connection; empty: the self-signed default
	// certificate.
	CertificateFile string `mapstructure:"certificateFile" values:"absolute path" example:"/etc/headgate/metrics.crt" show:"plain" path:"input"`

	// PEM file with the private key for metrics.remote.certificateFile.
	KeyFile string `mapstructure:"keyFile" values:"absolute path" example:"/etc/headgate/metrics.key" show:"plain" path:"input"`

	// PEM file with the authorities whose client certificates are accepted in place of a token, read for each scrape.
	ClientCAFile string `mapstructure:"clientCAFile" values:"absolute path" example:"/etc/headgate/metrics-clients.crt" show:"plain" path:"input"`
}

func (m Metrics) CountsRequests() bool {
	return m.Requests && (m.Listen != "" || m.Remote.Listen != "")
}

func (r RemoteMetrics) Address() netip.AddrPort {
	a, _ := netip.ParseAddrPort(r.Listen) // validate reports the error
	return a
}

// validateMetrics requires a loopback address, because this listener has no authentication, and the metrics reveal hostnames and Services.
func (v *checker) validateMetrics(m *Metrics) {
	if m.Listen == "" {
		return
	}
	a, err := netip.ParseAddrPort(m.Listen)
	if err != nil {
		v.fail("metrics.listen", "%q is not address:port: write 127.0.0.1:9790, or \"\" to turn metrics off", m.Listen)
		return
	}
	if !a.Addr().IsLoopback() {
		v.fail("metrics.listen", "%s is not a loopback address: write 127.0.0.1:%d; to scrape from elsewhere, set metrics.remote.listen",
			m.Listen, a.Port())
	}
}

func (v *checker) validateRemoteMetrics(c *Config) {
	const prefix = "metrics.remote."
	remote := c.Metrics.Remote
	for _, file := range []struct{ key, path string }{
		{"certificateFile", remote.CertificateFile}, {"keyFile", remote.KeyFile}, {"clientCAFile", remote.ClientCAFile},
	} {
		if file.path != "" {
			v.requireMatch(prefix+file.key, file.path, safePath, "an absolute path: write one of letters, digits and / . _ + -")
		}
	}
	hasCertificate, hasKey := remote.CertificateFile != "", remote.KeyFile != ""
	if hasCertificate != hasKey {
		v.fail(prefix+"keyFile", "certificateFile and keyFile belong together: write both, or neither for the self-signed certificate")
	}
	address := remote.Address()
	switch {
	case remote.Listen == "":
	case address.Port() == 0: // also if Listen cannot be parsed
		v.fail(prefix+"listen", "%q is not address:port: write an address of this host, such as 192.0.2.11:9789, or 0.0.0.0:9789 for all",
			remote.Listen)
	case len(remote.Allow) == 0:
		v.fail(prefix+"listen",
			"metrics.remote.allow is empty, so nobody could connect: set it to the networks of Prometheus, such as [10.0.0.0/24]")
	case c.conflictsWithListener(address):
		v.fail(prefix+"listen", "the configuration uses port %d for something else: write another one, such as 9789", address.Port())
	}
}

func (c *Config) conflictsWithListener(address netip.AddrPort) bool {
	others := slices.Concat(c.Listeners.HTTP, c.Listeners.HTTPS, []netip.AddrPort{c.Gossip.Listen, c.VIP.Listen})
	for _, listen := range []string{c.Metrics.Listen, c.VIP.MetricsListen, c.Webhook.Listen} {
		if other, err := netip.ParseAddrPort(listen); err == nil {
			others = append(others, other)
		}
	}
	if int(address.Port()) == c.VIP.FlowPort { // hosts replicate connection state on this port, so it is taken on every address
		return true
	}
	return slices.ContainsFunc(others, func(other netip.AddrPort) bool {
		if other.Port() != address.Port() {
			return false
		}
		return other == address || other.Addr().IsUnspecified() || address.Addr().IsUnspecified()
	})
}
