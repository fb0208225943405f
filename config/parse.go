package config

import (
	"fmt"
	"net/netip"
	"reflect"
	"strconv"
	"strings"
)

func parseScalar(text string, target reflect.Type) (any, error) {
	switch target {
	case reflect.TypeFor[Size]():
		return ParseSize(text)
	case reflect.TypeFor[Duration]():
		return ParseDuration(text)
	case reflect.TypeFor[netip.Prefix]():
		return parsePrefix(text)
	case reflect.TypeFor[netip.Addr]():
		return parseAddr(text)
	case reflect.TypeFor[netip.AddrPort]():
		return parseAddrPort(text)
	}
	switch target.Kind() {
	case reflect.Bool:
		return parseBool(text)
	case reflect.Int:
		n, err := strconv.Atoi(text)
		if err != nil {
			return nil, fmt.Errorf("%q is not a number: write a whole number", text)
		}
		return n, nil
	default:
		return text, nil
	}
}

func parseBool(text string) (any, error) {
	switch text {
	case "true", "yes", "Yes", "YES":
		return true, nil
	case "false", "no", "No", "NO":
		return false, nil
	}
	return nil, fmt.Errorf("%q is neither true nor false", text)
}

func parseAddr(text string) (netip.Addr, error) {
	a, err := netip.ParseAddr(text)
	if err != nil || a.Zone() != "" {
		return netip.Addr{}, fmt.Errorf("%q is not an IP address: write one such as 192.0.2.10, without a port or a prefix length", text)
	}
	return a.Unmap(), nil
}

// parsePrefix reads a CIDR, and refuses host bits: 10.0.0.1/8 is more likely a mistake than a request for all of 10.0.0.0/8.
func parsePrefix(text string) (netip.Prefix, error) {
	if a, err := netip.ParseAddr(text); err == nil {
		return netip.Prefix{}, fmt.Errorf("%q is an address, not a network: write %s/%d for this single address, "+
			"or a network such as 10.0.0.0/8", text, a, a.BitLen())
	}
	p, err := netip.ParsePrefix(text)
	if err != nil {
		return netip.Prefix{}, fmt.Errorf("%q is not a CIDR: write one such as 10.0.0.0/8 or 2001:db8::/32", text)
	}
	if p.Addr().Is4In6() {
		return netip.Prefix{}, fmt.Errorf("%q mixes IPv4 and IPv6: write the IPv4 network", text)
	}
	if p != p.Masked() {
		return netip.Prefix{}, fmt.Errorf("%q has host bits set: write %s for the network, or %s/%d for the single address",
			text, p.Masked(), p.Addr(), p.Addr().BitLen())
	}
	return p, nil
}

// dnsPort is the default port of a name server (RFC 1035 section 4.2).
const dnsPort = 53

// parseAddrPort reads address:port. An address alone gets port 0, which only the lists of DNS servers allow.
func parseAddrPort(text string) (netip.AddrPort, error) {
	if a, err := netip.ParseAddr(strings.Trim(text, "[]")); err == nil && a.Zone() == "" {
		return netip.AddrPortFrom(a.Unmap(), 0), nil
	}
	ap, err := netip.ParseAddrPort(text)
	switch {
	case err != nil && strings.HasPrefix(text, ":"):
		return netip.AddrPort{}, fmt.Errorf("%q lacks the address: write 0.0.0.0%s for IPv4, [::]%s for IPv6", text, text, text)
	case err != nil:
		return netip.AddrPort{}, fmt.Errorf("%q is not address:port: write one such as 0.0.0.0:80 or [::]:80", text)
	case ap.Addr().Zone() != "":
		return netip.AddrPort{}, fmt.Errorf("%q has a zone: write an address without %%", text)
	}
	return netip.AddrPortFrom(ap.Addr().Unmap(), ap.Port()), nil
}
