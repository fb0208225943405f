package hostnet

import (
	"fmt"
	"net"
	"strings"

	"github.com/vishvananda/netlink"
)

// TunnelPrefix begins the names of headgate's VXLAN devices. Their alias is the interface that they run over.
const TunnelPrefix = "hgvx"

// Links lists the interfaces, and headgate's tunnels by the interface that they run over.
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
