package doctor

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"headgate/api/vipclient"
	"headgate/group/gossip"
	"headgate/vip/firewall"
)

func (r *checker) firewallChains(ctx context.Context) (firewall.Chains, error) {
	if r.chains == nil {
		r.chains = new(firewall.Chains)
		*r.chains, r.chainsErr = firewall.Read(ctx)
	}
	return *r.chains, r.chainsErr
}

func (r *checker) firewallFix(ctx context.Context, openings []firewall.Opening, description string) string {
	chains, err := r.firewallChains(ctx)
	switch command := chains.OpenCommand(openings); {
	case command != "":
		return command
	case err != nil:
		return "open " + description + "; as root, headgate doctor prints the command"
	}
	return "open " + description +
		": no firewall rule that drops this traffic was found on this host, so check 'nft list ruleset', the other host, and the network"
}

// anyAddressOf returns 0.0.0.0 or ::, depending on the family of a. In a firewall rule, it stands for all clients.
func anyAddressOf(a netip.Addr) netip.Addr { return netip.PrefixFrom(a, 0).Masked().Addr() }

func (r *checker) fixForClientPorts(ctx context.Context, addresses []netip.AddrPort) string {
	interfaceByAddress, _ := localAddresses() // without an interface, the command uses firewalld's default zone
	var openings []firewall.Opening
	for _, address := range addresses {
		opening := firewall.Opening{
			From: anyAddressOf(address.Addr()), Protocol: "tcp", Port: address.Port(), Interface: interfaceByAddress[address.Addr()],
		}
		// A VIP may currently be on another host, or on the loopback interface. Assume that its traffic arrives on the interface of the VIPs.
		if opening.Interface == "" || opening.Interface == loopback {
			opening.Interface = r.Config.VIP.Interface
		}
		openings = append(openings, opening)
		hasSamePort := func(l netip.AddrPort) bool { return l.Port() == address.Port() }
		if r.Config.Listeners.HTTP3 && slices.ContainsFunc(r.Config.Listeners.HTTPS, hasSamePort) {
			opening.Protocol = "udp"
			openings = append(openings, opening)
		}
	}
	return r.firewallFix(ctx, openings, "TCP "+portList(addresses))
}

func (r *checker) describePortsBetweenHosts() string {
	text := fmt.Sprintf("TCP and UDP ports %d and %d", r.Config.Gossip.Listen.Port(), r.Config.VIP.Listen.Port())
	if port := r.Config.FlowPort(); port != 0 && len(r.Config.BGP.Peers) > 0 {
		text += fmt.Sprintf(" and %d", port)
	} else if port != 0 {
		text += fmt.Sprintf(" and TCP port %d", port)
	}
	return text + " between the hosts"
}

// openingsBetweenHosts returns the firewall openings that let the edge hosts reach each other, and caches them. The list also admits
// this host's own address, so that the user can run the same firewall command on every host.
func (r *checker) openingsBetweenHosts(ctx context.Context) []firewall.Opening {
	if r.openings != nil {
		return r.openings
	}
	r.openings = []firewall.Opening{} // not nil, so that an empty result is cached too
	var hosts []netip.Addr
	// If the VIP process is not running, there are no members.
	status, _ := gossip.FetchStatus(ctx, vipclient.PathsOf(r.Config).Socket)
	for _, m := range status.Members {
		hosts = append(hosts, m.Address.Addr())
	}
	peers, _ := r.resolvePeers(ctx)           // checkGossip reports names that do not resolve
	interfaceByAddress, _ := localAddresses() // without an interface, the command uses firewalld's default zone
	iface := ""
	for _, p := range peers {
		hosts = append(hosts, p.address.Addr())
		// Find this host's own address on the way to the peer. Connecting a UDP socket sends no packet, but reveals that source address.
		if conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(p.address)); err == nil {
			if source, err := netip.ParseAddrPort(conn.LocalAddr().String()); err == nil {
				hosts = append(hosts, source.Addr())
				iface = interfaceByAddress[source.Addr()]
			}
			_ = conn.Close() // nothing was written
		}
	}
	for _, host := range hosts {
		add := func(protocol string, port uint16) {
			r.openings = append(r.openings, firewall.Opening{From: host.WithZone(""), Protocol: protocol, Port: port, Interface: iface})
		}
		for _, port := range []uint16{r.Config.Gossip.Listen.Port(), r.Config.VIP.Listen.Port()} {
			add("tcp", port)
			add("udp", port)
		}
		if port := r.Config.FlowPort(); port != 0 {
			add("tcp", port)
			if len(r.Config.BGP.Peers) > 0 { // with BGP, the hosts also tunnel packets to each other over this port
				add("udp", port)
			}
		}
	}
	return r.openings
}

// firewallFixForOtherHosts returns the fix for blocked ports on another edge host. That host's firewall is unknown. So the fix offers the
// command for this host's firewall, because the hosts usually have the same kind of firewall.
func (r *checker) firewallFixForOtherHosts(ctx context.Context) string {
	chains, _ := r.firewallChains(ctx) // after an error, the fix just has no command
	if command := chains.OpenCommand(r.openingsBetweenHosts(ctx)); command != "" {
		return "open " + r.describePortsBetweenHosts() + "; on each host that has the same firewall as this one, run: " + command
	}
	return "open " + r.describePortsBetweenHosts() + "; headgate doctor on a host with a firewall prints the command"
}

func portList(addresses []netip.AddrPort) string {
	var ports []uint16
	for _, address := range addresses {
		ports = append(ports, address.Port())
	}
	slices.Sort(ports)
	ports = slices.Compact(ports)
	if len(ports) == 1 {
		return fmt.Sprint("port ", ports[0])
	}
	return "ports " + shortList(ports)
}

func shortList[T any](all []T) string {
	const maxItems = 4
	var texts []string
	for _, item := range all[:min(maxItems, len(all))] {
		texts = append(texts, fmt.Sprint(item))
	}
	if len(all) > maxItems {
		return fmt.Sprintf("%s and %d more", strings.Join(texts, ", "), len(all)-maxItems)
	}
	return strings.Join(texts, ", ")
}
