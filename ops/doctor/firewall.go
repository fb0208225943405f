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

// firewalls reads them once.
func (r *run) firewalls(ctx context.Context) (firewall.Chains, error) {
	if r.chains == nil {
		r.chains = new(firewall.Chains)
		*r.chains, r.chainsErr = firewall.Read(ctx)
	}
	return *r.chains, r.chainsErr
}

// remedy is the command that opens ports on this host, or else says in words what to open.
func (r *run) remedy(ctx context.Context, openings []firewall.Opening, words string) string {
	chains, err := r.firewalls(ctx)
	switch command := chains.Open(openings); {
	case command != "":
		return command
	case err != nil:
		return "open " + words + "; as root, headgate doctor prints the command"
	}
	return "open " + words + ": this host has no firewall that drops by default or by port, so look at 'nft list ruleset', at the other host, and at the network"
}

// everybody stands for all clients of an address's family.
func everybody(a netip.Addr) netip.Addr { return netip.PrefixFrom(a, 0).Masked().Addr() }

// openToClients is the remedy for TCP ports. With HTTP/3, it opens the UDP port of an https listener, too.
func (r *run) openToClients(ctx context.Context, ports []netip.AddrPort) string {
	here, _ := own() // without them, firewalld's default zone is opened
	var openings []firewall.Opening
	for _, at := range ports {
		o := firewall.Opening{From: everybody(at.Addr()), Protocol: "tcp", Port: at.Port(), Interface: here[at.Addr()]}
		if o.Interface == "" || o.Interface == loopback {
			o.Interface = r.Config.VIP.Interface
		}
		openings = append(openings, o)
		if r.Config.Listeners.HTTP3 && slices.ContainsFunc(r.Config.Listeners.HTTPS, func(l netip.AddrPort) bool { return l.Port() == at.Port() }) {
			o.Protocol = "udp"
			openings = append(openings, o)
		}
	}
	return r.remedy(ctx, openings, "TCP "+portList(ports))
}

// hostPorts names the ports between the hosts.
func (r *run) hostPorts() string {
	text := fmt.Sprintf("TCP and UDP ports %d and %d", r.Config.Gossip.Listen.Port(), r.Config.VIP.Listen.Port())
	if port := r.Config.VIP.FlowPort; port != 0 && len(r.Config.BGP.Peers) > 0 {
		text += fmt.Sprintf(" and %d", port)
	} else if port != 0 {
		text += fmt.Sprintf(" and TCP port %d", port)
	}
	return text + " between the hosts"
}

// hostOpenings are the same on all edge hosts, so they include this one as a client. They are looked up once.
func (r *run) hostOpenings(ctx context.Context) []firewall.Opening {
	if r.openings != nil {
		return r.openings
	}
	r.openings = []firewall.Opening{}
	var hosts []netip.Addr
	status, _ := gossip.Ask(ctx, vipclient.PathsOf(r.Config).Socket) // without a process, gossip.members are all
	for _, m := range status.Members {
		hosts = append(hosts, m.Address.Addr())
	}
	peers, _ := r.peers(ctx) // reported with the gossip
	here, _ := own()         // without them, firewalld's default zone is opened
	iface := ""
	for _, p := range peers {
		hosts = append(hosts, p.at.Addr())
		if route, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(p.at)); err == nil { // it sends nothing
			if source, err := netip.ParseAddrPort(route.LocalAddr().String()); err == nil {
				hosts, iface = append(hosts, source.Addr()), here[source.Addr()]
			}
			_ = route.Close() // nothing was written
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
		if port := r.Config.VIP.FlowPort; port != 0 {
			add("tcp", uint16(port))
			if len(r.Config.BGP.Peers) > 0 { // the tunnel
				add("udp", uint16(port))
			}
		}
	}
	return r.openings
}

// openElsewhere is the remedy for the ports of another host. Its firewall is not known, but edge hosts are mostly alike.
func (r *run) openElsewhere(ctx context.Context) string {
	chains, _ := r.firewalls(ctx) // the words are enough
	if command := chains.Open(r.hostOpenings(ctx)); command != "" {
		return "open " + r.hostPorts() + "; on each host with the firewall of this one: " + command
	}
	return "open " + r.hostPorts() + "; headgate doctor on a host with a firewall prints the command"
}

func portList(addresses []netip.AddrPort) string {
	var ports []uint16
	for _, at := range addresses {
		ports = append(ports, at.Port())
	}
	slices.Sort(ports)
	if ports = slices.Compact(ports); len(ports) == 1 {
		return fmt.Sprint("port ", ports[0])
	}
	return "ports " + some(ports)
}

// some lists the first few.
func some[T any](all []T) string {
	const most = 4
	var texts []string
	for _, one := range all[:min(most, len(all))] {
		texts = append(texts, fmt.Sprint(one))
	}
	if len(all) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(texts, ", "), len(all)-most)
	}
	return strings.Join(texts, ", ")
}
