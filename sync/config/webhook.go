package config

import (
	"net/netip"
	"path/filepath"
	"slices"
)

// Webhook is the admission webhook; an empty Listen turns it off.
type Webhook struct {
	Listen          string `mapstructure:"listen"`
	Secret          string `mapstructure:"secret"`
	ClientCA        string `mapstructure:"clientCA"`
	StrictPathTypes bool   `mapstructure:"strictPathTypes"`
}

// Address is Listen, parsed; ok is false while the webhook is off.
func (w Webhook) Address() (_ netip.AddrPort, ok bool) {
	a, err := netip.ParseAddrPort(w.Listen)
	return a, err == nil
}

// WatchedSecret is Secret, or "" while the webhook is off.
func (w Webhook) WatchedSecret() string {
	if w.Listen == "" {
		return ""
	}
	return w.Secret
}

func (v *checker) webhook(c *Config) {
	w := c.Webhook
	if _, ok := ParseKey(w.Secret); !ok {
		v.fail("webhook.secret", "%q is not namespace/name: write one such as headgate-system/headgate-webhook", w.Secret)
	}
	if w.ClientCA != "" && !filepath.IsAbs(w.ClientCA) {
		v.fail("webhook.clientCA", "%q is not an absolute path: write one such as /etc/headgate/webhook-clients.crt", w.ClientCA)
	}
	if w.Listen == "" {
		return
	}
	a, ok := w.Address()
	samePort := func(l netip.AddrPort) bool { return l.Port() == a.Port() }
	switch {
	case !ok || a.Port() == 0:
		v.fail("webhook.listen", "%q is not address:port: write a VIP and a port, such as 192.0.2.10:9443, or \"\" to turn the webhook off", w.Listen)
	case slices.ContainsFunc(slices.Concat(c.Listeners.HTTP, c.Listeners.HTTPS), samePort):
		v.fail("webhook.listen", "the proxy listens on port %d: write another port, such as 9443", a.Port())
	}
}
