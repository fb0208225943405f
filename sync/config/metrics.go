package config

import (
	"net/netip"
	"slices"
)

// Metrics says where Prometheus metrics are served; an empty Listen turns the listener on loopback off. Requests reports whether the
// proxy counts requests for them.
type Metrics struct {
	Listen       string        `mapstructure:"listen"`
	Requests     bool          `mapstructure:"requests"`
	IngressNginx bool          `mapstructure:"ingressNginx"`
	Remote       RemoteMetrics `mapstructure:"remote"`
}

// RemoteMetrics is the listener for other machines; an empty Listen turns it off.
type RemoteMetrics struct {
	Listen          string         `mapstructure:"listen"`
	Allow           []netip.Prefix `mapstructure:"allow"`
	CertificateFile string         `mapstructure:"certificateFile"`
	KeyFile         string         `mapstructure:"keyFile"`
	ClientCAFile    string         `mapstructure:"clientCAFile"`
}

// CountsRequests reports whether requests are to be counted, and a listener serves the counts.
func (m Metrics) CountsRequests() bool {
	return m.Requests && (m.Listen != "" || m.Remote.Listen != "")
}

// Address is Listen, parsed. It is not valid if the listener is off.
func (r RemoteMetrics) Address() netip.AddrPort {
	a, _ := netip.ParseAddrPort(r.Listen) // validate reports the error
	return a
}

// metrics keeps the listener on loopback, because the metrics reveal names of hosts and Services, and it has no authentication.
func (v *checker) metrics(m *Metrics) {
	if m.Listen == "" {
		return
	}
	a, err := netip.ParseAddrPort(m.Listen)
	if err != nil {
		v.fail("metrics.listen", "%q is not address:port: write 127.0.0.1:9790, or \"\" to turn metrics off", m.Listen)
		return
	}
	if !a.Addr().IsLoopback() {
		v.fail("metrics.listen", "%s is not a loopback address: write 127.0.0.1:%d; to scrape from elsewhere, set metrics.remote.listen", m.Listen, a.Port())
	}
}

func (v *checker) remoteMetrics(c *Config) {
	const prefix = "metrics.remote."
	r := c.Metrics.Remote
	for _, file := range [][2]string{{"certificateFile", r.CertificateFile}, {"keyFile", r.KeyFile}, {"clientCAFile", r.ClientCAFile}} {
		if file[1] != "" {
			v.match(prefix+file[0], file[1], safePath, "an absolute path: write one of letters, digits and / . _ + -")
		}
	}
	if (r.CertificateFile == "") != (r.KeyFile == "") {
		v.fail(prefix+"keyFile", "certificateFile and keyFile belong together: write both, or neither for the self-signed certificate")
	}
	own := r.Address()
	switch {
	case r.Listen == "":
	case own.Port() == 0:
		v.fail(prefix+"listen", "%q is not address:port: write an address of this host, such as 192.0.2.11:9789, or 0.0.0.0:9789 for all", r.Listen)
	case len(r.Allow) == 0:
		v.fail(prefix+"listen", "metrics.remote.allow is empty, so nobody could connect: write there the networks of Prometheus, such as [10.0.0.0/24]")
	case c.listensAt(own):
		v.fail(prefix+"listen", "the configuration uses port %d for something else: write another one, such as 9789", own.Port())
	}
}

// listensAt reports whether the proxy, the VIP process or another listener of the daemon keep a from being bound.
func (c *Config) listensAt(a netip.AddrPort) bool {
	others := slices.Concat(c.Listeners.HTTP, c.Listeners.HTTPS, []netip.AddrPort{c.Gossip.Listen, c.VIP.Listen})
	for _, listen := range []string{c.Metrics.Listen, c.VIP.MetricsListen, c.Webhook.Listen} {
		if other, err := netip.ParseAddrPort(listen); err == nil {
			others = append(others, other)
		}
	}
	return int(a.Port()) == c.VIP.FlowPort || slices.ContainsFunc(others, func(other netip.AddrPort) bool {
		return other.Port() == a.Port() && (other == a || other.Addr().IsUnspecified() || a.Addr().IsUnspecified())
	})
}
