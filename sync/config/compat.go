package config

import (
	"slices"
	"strings"

	"headgate/gateway/snapshot"
)

// Compat names what is read of other controllers' configuration.
type Compat struct {
	IngressNginx IngressNginx `mapstructure:"ingressNginx"`
}

// IngressNginx names the ConfigMaps of ingress-nginx, each as "namespace/name"; "" means none.
type IngressNginx struct {
	ConfigMap   string `mapstructure:"configMap"`
	TCPServices string `mapstructure:"tcpServices"`
	UDPServices string `mapstructure:"udpServices"`
	// SameEndpoints binds clients to the endpoints that ingress-nginx picks.
	SameEndpoints bool `json:",omitzero" mapstructure:"sameEndpoints"`
}

// ConfigMaps returns the ConfigMaps that are read whether or not an object names them, sorted.
func (c Config) ConfigMaps() []snapshot.Key {
	var keys []snapshot.Key
	n := c.Compat.IngressNginx
	for _, text := range []string{n.ConfigMap, n.TCPServices, n.UDPServices} {
		if key, ok := ParseKey(text); ok {
			keys = append(keys, key)
		}
	}
	slices.SortFunc(keys, snapshot.Key.Compare)
	return slices.Compact(keys)
}

// ParseKey reads "namespace/name".
func ParseKey(text string) (key snapshot.Key, ok bool) {
	namespace, name, _ := strings.Cut(text, "/")
	if !dnsLabel.MatchString(namespace) || !dnsName.MatchString(name) {
		return snapshot.Key{}, false
	}
	return snapshot.Key{Namespace: namespace, Name: name}, true
}

func (v *checker) compat(n *IngressNginx) {
	for _, k := range []struct{ key, value string }{{"configMap", n.ConfigMap}, {"tcpServices", n.TCPServices}, {"udpServices", n.UDPServices}} {
		if _, ok := ParseKey(k.value); !ok && k.value != "" {
			v.fail("compat.ingressNginx."+k.key, "%q does not name a ConfigMap: write namespace/name", k.value)
		}
	}
}
