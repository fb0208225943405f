package config

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Publish holds the addresses and ports at which clients reach the gateway.
type Publish struct {
	// Addresses that headgate writes to status.loadBalancer of every Ingress that it serves.
	Addresses []string `mapstructure:"addresses" values:"list of IP addresses or DNS names" example:"[192.0.2.10, edge.example.com]" show:"plain" perHost:"true"`

	// Further addresses to publish, each with the name of its edge host (gossip.host). Such an address
	// [leaves the statuses](../start/rented-servers.md#dns) while its host is down or drained, or has a worse grade than another. The same
	// on all hosts.
	Hosts []string `mapstructure:"hosts" values:"list of HOST=ADDRESS" example:"[edge1=198.51.100.10, edge2=192.0.2.20]" show:"plain"`

	// Remove the addresses from the status when the daemon stops. Off by default, so that a restart does not make DNS flap.
	ClearOnStop bool `mapstructure:"clearOnStop"`

	// Port that clients use for http, if something in front forwards it to another port of a listener; 0 means the port of the listener.
	// Pods get it as X-Forwarded-Port.
	HTTPPort int `mapstructure:"httpPort" range:"0–65535" example:"80"`

	// Port that clients use for https. It appears in redirects, unless it is 443, and in X-Forwarded-Port. If a listener has this port,
	// each listener reports its own.
	HTTPSPort int `mapstructure:"httpsPort" default:"443" range:"1–65535"`
}

// HostAddress is an entry of publish.hosts. An IP address is in its canonical notation.
type HostAddress struct{ Host, Address string }

// HostAddresses parses publish.hosts.
func (p Publish) HostAddresses() (list []HostAddress) {
	for _, entry := range p.Hosts {
		host, address, _ := strings.Cut(entry, "=")
		list = append(list, HostAddress{Host: host, Address: canonicalAddress(address)})
	}
	return list
}

func canonicalAddress(text string) string {
	if ip, err := netip.ParseAddr(text); err == nil {
		return ip.Unmap().String()
	}
	return text
}

// All returns publish.addresses and the addresses of publish.hosts, whatever the state of their hosts.
func (p Publish) All() []string {
	all := slices.Clone(p.Addresses)
	for _, entry := range p.HostAddresses() {
		if !slices.ContainsFunc(all, func(listed string) bool { return canonicalAddress(listed) == entry.Address }) {
			all = append(all, entry.Address)
		}
	}
	return all
}

// IPs returns the IP addresses among All.
func (p Publish) IPs() (ips []netip.Addr) {
	for _, text := range p.All() {
		if ip, err := netip.ParseAddr(text); err == nil {
			ips = append(ips, ip.Unmap())
		}
	}
	return ips
}

// Publishes reports whether headgate writes an address into the status of Ingresses.
func (c Config) Publishes(a netip.Addr) bool { return slices.Contains(c.Publish.IPs(), a) }

func (v *checker) validatePublish(p Publish) {
	v.validatePublishedAddresses("publish.addresses", p.Addresses)
	for i, entry := range p.Hosts {
		key := fmt.Sprintf("publish.hosts[%d]", i)
		host, address, _ := strings.Cut(entry, "=")
		if !hostName.MatchString(host) || address == "" {
			v.fail(key, "%q is not HOST=ADDRESS: write a name that 'headgate gossip status' shows, as in edge1=198.51.100.10", entry)
			continue
		}
		v.validatePublishedAddress(key, address)
	}
}

func (v *checker) validatePublishedAddresses(listKey string, addresses []string) {
	for i, a := range addresses {
		v.validatePublishedAddress(fmt.Sprintf("%s[%d]", listKey, i), a)
	}
}

func (v *checker) validatePublishedAddress(key, text string) {
	if ip, err := netip.ParseAddr(text); err != nil {
		v.requireMatch(key, text, dnsName, "an IP address or a DNS name in lower case, without a port: write one such as 192.0.2.10")
	} else if ip.Zone() != "" || ip.IsUnspecified() {
		v.fail(key, "%q is not an address that clients can reach: write the address that clients connect to", text)
	}
}
