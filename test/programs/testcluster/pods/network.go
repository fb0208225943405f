package pods

import (
	"context"
	"fmt"
	"net"
	"os"
	"regexp"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"headgate/internal/retry"
)

// isolate makes the network namespace of a pod, and returns the starter of its processes. A veth pair and a route on each
// side connect it to the node. All of it goes away when ctx and the processes have ended.
func isolate(ctx context.Context, podIP, nodeIP string) (starter, error) {
	start, namespace := newStarter(ctx), netns.None()
	if err := start.do(func() (err error) { namespace, err = netns.New(); return err }); err != nil {
		return nil, fmt.Errorf("make a network namespace: %w", err)
	}
	defer func() { _ = namespace.Close() }()
	address := netlink.NewIPNet(net.ParseIP(podIP).To4())
	cable := netlink.NewVeth(netlink.NewLinkAttrs())
	cable.Name, cable.Flags = fmt.Sprintf("pod%x", []byte(address.IP)), net.FlagUp
	cable.PeerName, cable.PeerNamespace = "eth0", netlink.NsFd(namespace)
	if err := netlink.LinkAdd(cable); err != nil {
		return nil, fmt.Errorf("add %s: %w", cable.Name, err)
	}
	if err := start.do(func() error { return configure(address, net.ParseIP(nodeIP)) }); err != nil {
		return nil, fmt.Errorf("configure the network of the pod: %w", err)
	}
	return start, netlink.RouteAdd(&netlink.Route{LinkIndex: cable.Index, Dst: address, Scope: netlink.SCOPE_LINK})
}

// configure runs inside the namespace of a pod.
func configure(address *net.IPNet, gateway net.IP) (err error) {
	var link netlink.Link
	for _, name := range []string{"lo", "eth0"} {
		if link, err = netlink.LinkByName(name); err != nil {
			return err
		}
		if err := netlink.LinkSetUp(link); err != nil {
			return err
		}
	}
	if err := netlink.AddrAdd(link, &netlink.Addr{IPNet: address}); err != nil {
		return err
	}
	return netlink.RouteAdd(&netlink.Route{LinkIndex: link.Attrs().Index, Gw: gateway, Flags: int(netlink.FLAG_ONLINK)})
}

var socketInUse = regexp.MustCompile(`(TCP|UDP)6?: inuse [1-9]`)

// awaitSocket waits until the network namespace of a process has a socket, or ctx ends. A pod that declares no TCP port
// would otherwise be ready before it listens.
func awaitSocket(ctx context.Context, pid int) {
	for retry.Sleep(ctx, probeFast) {
		for _, name := range []string{"sockstat", "sockstat6"} {
			if counts, _ := os.ReadFile(fmt.Sprintf("/proc/%d/net/%s", pid, name)); socketInUse.Match(counts) {
				return
			}
		}
	}
}
