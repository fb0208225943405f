package remotemetrics

import (
	"errors"
	"net/netip"

	"headgate/config"
)

// TargetPath is where the admin socket serves the Target.
const TargetPath = "/v1/scrape-target"

// Target is what Prometheus must know to scrape a host. Nothing in it is secret.
type Target struct {
	Host   string         `json:"host"`
	Listen netip.AddrPort `json:"listen"`
	// Chain is the certificate of the listener and those of its issuers, as DER.
	Chain [][]byte `json:"chain"`
	// ClientCertificates reports whether they are accepted.
	ClientCertificates bool `json:"clientCertificates"`
	// IngressNginx reports whether metrics are also exported under its names.
	IngressNginx bool `json:"ingressNginx"`
}

// Describe returns the part of the Target that follows from the settings, or why the listener cannot work with them.
func Describe(r config.RemoteMetrics) (Target, error) {
	if r.Listen == "" {
		return Target{}, errors.New("metrics are served on loopback only: set metrics.remote.listen and metrics.remote.allow, and restart the daemon")
	}
	pair, err := loadPair(r)
	if err == nil && r.ClientCAFile != "" {
		_, err = loadAuthorities(r.ClientCAFile)
	}
	if err != nil {
		return Target{}, err
	}
	return Target{Listen: r.Address(), Chain: pair.Certificate, ClientCertificates: r.ClientCAFile != ""}, nil
}
