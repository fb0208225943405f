package claim

import "headgate/gateway/model"

// URL names a server that the proxy sends requests of its own to.
type URL struct {
	TLS bool
	// Host is an IP address or a DNS name in lower case. model.HostOfRequest may stand in the name.
	Host string
	Port uint16
	// Target is the path and query; it may be empty.
	Target model.Template
}

// DefaultPort is the port of the scheme.
func (u *URL) DefaultPort() uint16 {
	if u.TLS {
		return 443
	}
	return 80
}
