package hostnet

import (
	"fmt"
	"net"
	"strings"

	"github.com/vishvananda/netlink"
)

// TunnelPrefix is the name prefix of headgate's VXLAN devices. Each device's alias holds the name of its underlying interface.
const TunnelPrefix = "hgvx"

// Links returns all network interfaces. tunnels maps the name of an interface to the names of headgate's VXLAN devices that run over it.
func Links() (links []net.Interface, tunnels map[string][]string, err error) {
	all, err := netlink.LinkList()
	if err != nil {
		return nil, nil, fmt.Errorf("list interfaces: %w", err)
	}
	tunnels = map[string][]string{}
	for _, l := range all {
		a := l.Attrs()
		links = append(links, net.Interface{Index: a.Index, Name: a.Name, HardwareAddr: a.HardwareAddr, Flags: a.Flags})
		if strings.HasPrefix(a.Name, TunnelPrefix) {
			tunnels[a.Alias] = append(tunnels[a.Alias], a.Name)
		}
	}
	return links, tunnels, nil
}
