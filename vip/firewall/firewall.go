// Package firewall reads which firewalls a host has, and writes the commands that open them: for nftables, iptables with both of its
// backends, ufw and firewalld. It changes nothing, and does not decide whether a packet passes. `headgate doctor` and the VIP
// process run it.
package firewall

import (
	"context"
	"errors"
	"net/netip"
)

// program is what an administrator changes a table with.
type program string

const (
	nft       program = "nft"
	iptables  program = "iptables-nft"
	legacy    program = "iptables-legacy"
	ufw       program = "ufw"
	firewalld program = "firewalld"
)

// Hook is where a chain sees packets.
type Hook int

// The hooks: the ports of processes are behind Input, the services in the kernel behind Forward, and those with direct return behind Output.
const (
	Input Hook = iota + 1
	Forward
	Output
)

// The families, as nft names them.
const ipv4, ipv6, inet = "ip", "ip6", "inet"

// table is one of another program.
type table struct {
	family, name string
	program      program
	// dropsPorts is set if a rule drops by port, whoever the client is. A ban of clients is no reason to open anything.
	dropsPorts bool
	// admits is set if a rule accepts the connections of services.
	admits bool
	// zones are those of firewalld, by interface. Other interfaces are in its default zone.
	zones map[string]string
}

// Chain is a base chain.
type Chain struct {
	table *table
	name  string
	hook  Hook
	// drops is set if its policy or a rule without conditions drops.
	drops bool
}

// Chains are those of all firewalls, or some of them.
type Chains []Chain

// Read lists the chains of the caller's network namespace, except headgate's. The error wraps unix.EPERM without CAP_NET_ADMIN.
func Read(ctx context.Context) (Chains, error) {
	chains, err := ReadNFTables(func() {})
	if err != nil {
		return nil, err
	}
	four, err4 := readLegacy(ctx, ipv4)
	six, err6 := readLegacy(ctx, ipv6)
	return append(append(chains, four...), six...), errors.Join(err4, err6)
}

// String names the chain for people.
func (c Chain) String() string {
	switch t := c.table; t.program {
	case firewalld:
		return "firewalld"
	case ufw:
		return "ufw (" + map[string]string{ipv4: "IPv4", ipv6: "IPv6"}[t.family] + ")"
	case iptables, legacy:
		return "the chain " + c.name + " of " + t.iptables()
	case nft:
	}
	return "the nftables chain " + c.table.family + " " + c.table.name + " " + c.name
}

// Sees reports whether packets of the address's family pass the chain.
func (c Chain) Sees(a netip.Addr) bool {
	return c.table.family == inet || (c.table.family == ipv4) == a.Is4()
}

// Closed lists the chains of a hook that drop by default. Forward chains that accept the connections of services are left out.
func (all Chains) Closed(h Hook) Chains {
	return all.where(func(c Chain) bool { return c.hook == h && c.drops && (h != Forward || !c.table.admits) })
}

// Suspects lists the chains that may have dropped a packet: the closed ones, and those that drop by port.
func (all Chains) Suspects(h Hook, family netip.Addr) Chains {
	return all.where(func(c Chain) bool {
		return c.hook == h && c.Sees(family) && (c.drops || c.table.dropsPorts) && (h == Input || !c.table.admits)
	})
}

func (all Chains) where(is func(Chain) bool) (list Chains) {
	for _, c := range all {
		if is(c) {
			list = append(list, c)
		}
	}
	return list
}

// ufwChain reports whether a chain shows that ufw is enabled. Its other chains stay when it is disabled.
func ufwChain(name string) bool { return name == "ufw-user-input" || name == "ufw6-user-input" }
