package drift

import (
	"fmt"
	"net/netip"
	"strings"
)

// PortItem names a TCP or UDP port in the part State, such as "Service shop/db at 192.0.2.20:5432/tcp". Hosts of other releases compare
// these names, so the wording must not change.
func PortItem(object string, address netip.AddrPort, transport, serverName string) string {
	return strings.TrimSpace(fmt.Sprintf("%s at %s/%s %s", object, address, transport, serverName))
}

// PinAdvice says how to serve a Service that is pending on only some hosts. That happens without a cluster, where each host allocates
// addresses by itself, if two names lead to the same address. It returns "" for an object of another kind.
func PinAdvice(object string, address netip.Addr) string {
	if kind, _, _ := strings.Cut(object, " "); kind != "Service" {
		return ""
	}
	return fmt.Sprintf("; if the %s is pending on one host, pin its address on all hosts with the annotation headgate.io/loadBalancerIPs: %s",
		object, address)
}

// Advice returns PinAdvice for the first Service among the differing items, or "".
func (d Difference) Advice() string {
	for _, item := range d.Items {
		object, port, _ := strings.Cut(item, " at ")
		port, _, _ = strings.Cut(port, "/")
		if address, err := netip.ParseAddrPort(port); err == nil && d.Part == State && PinAdvice(object, address.Addr()) != "" {
			return PinAdvice(object, address.Addr())
		}
	}
	return ""
}
