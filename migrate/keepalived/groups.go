package keepalived

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"headgate/config"
)

// group becomes an entry of vip.groups: virtual IP addresses (VIPs) on one interface that fail over together.
type group struct {
	iface     string
	instances []*instance // one instance, or several of the same vrrp_sync_group
	addresses []address
}

// primary returns the instance that provides the group's name and settings. That is the instance with the lowest virtual_router_id (vrid),
// so that all hosts choose the same one, whatever the order in their files.
func (g *group) primary() *instance {
	return slices.MinFunc(g.instances, func(a, b *instance) int {
		return cmp.Or(cmp.Compare(a.vrid, b.vrid), cmp.Compare(a.name, b.name))
	})
}

// The line number is 0 if the keyword is absent.
func hasNoPreempt(inst *instance) bool { return inst.nopreemptPlace.Line > 0 }

// These limits match the validation of headgate.yaml.
const (
	maxGroups    = 64
	maxAddresses = 2000
)

func (t *translator) buildConfig() config.Config {
	c := config.Default()
	groups := t.buildGroups()
	takenNames := map[string]bool{}
	for _, g := range groups {
		primary := g.primary()
		entry := config.VIPGroup{
			Name: t.reserveName(g, takenNames), Interface: g.iface, Priority: primary.priority, NoPreempt: hasNoPreempt(primary),
		}
		if primary.preemptDelay != nil {
			entry.PreemptDelay = config.Duration(*primary.preemptDelay)
		}
		for _, a := range g.addresses {
			entry.Addresses = append(entry.Addresses, formatVIP(a.prefix))
		}
		c.VIP.Groups = append(c.VIP.Groups, entry)
		t.origins = append(t.origins, describeOrigin(g))
		t.reportDifferences(g)
	}
	t.warnOfDefaultDelay(&c.VIP, groups)
	applyZeroPreemptDelays(&c.VIP, groups)
	hoistSharedSettings(&c.VIP)
	c.VIP.Notify = t.notify.argv
	t.configureMembers(&c)
	return c
}

func (t *translator) buildGroups() []*group {
	type key struct {
		iface      string
		syncGroup  int       // the index of the vrrp_sync_group
		standalone *instance // set instead if the instance is in no sync group
	}
	syncGroupByInstance := t.syncGroupIndexes()
	byKey := map[key]*group{}
	importedAt := map[netip.Addr]Place{} // the line from which each address was imported
	var all []*group
	for _, inst := range t.instances {
		for _, a := range inst.addresses {
			if !t.canImport(importedAt, a, inst) {
				continue
			}
			k := key{iface: cmp.Or(a.dev, inst.iface)} // "dev eth1" after an address overrides the instance's interface
			if syncGroup, isMember := syncGroupByInstance[inst]; isMember {
				k.syncGroup = syncGroup
			} else {
				k.standalone = inst
			}
			g := byKey[k]
			if g == nil {
				if len(all) == maxGroups {
					t.findings.add(LeftOut, inst.place,
						"the file has more than %d independent VIPs; put addresses that can move together into one entry of vip.groups", maxGroups)
					continue
				}
				g = &group{iface: k.iface}
				byKey[k] = g
				all = append(all, g)
			}
			if !slices.Contains(g.instances, inst) {
				g.instances = append(g.instances, inst)
			}
			g.addresses = append(g.addresses, a)
			importedAt[a.prefix.Addr()] = a.place
		}
	}
	return all
}

func (t *translator) canImport(importedAt map[netip.Addr]Place, a address, inst *instance) bool {
	if first, found := importedAt[a.prefix.Addr()]; found {
		t.findings.add(LeftOut, a.place,
			"%s: address %s already appears in line %d, so it is imported only once", inst, a.prefix.Addr(), first.Line)
		return false
	}
	if len(importedAt) == maxAddresses {
		t.findings.add(LeftOut, a.place,
			"the file has more than %d addresses, which is headgate's limit; the remaining ones are not imported", maxAddresses)
		return false
	}
	return true
}

func (t *translator) syncGroupIndexes() map[*instance]int {
	syncGroupByInstance := map[*instance]int{}
	instanceByName := map[string]*instance{}
	for _, inst := range t.instances {
		instanceByName[inst.name] = inst
	}
	for n, syncGroup := range t.syncGroups {
		ifaces := map[string]bool{}
		for _, name := range syncGroup.members {
			inst := instanceByName[name]
			if inst == nil {
				t.findings.add(LeftOut, syncGroup.place,
					"vrrp_sync_group %s: there is no vrrp_instance %s", displayName(syncGroup.name), displayName(name))
				continue
			}
			if _, inOtherGroup := syncGroupByInstance[inst]; inOtherGroup {
				t.findings.add(LeftOut, syncGroup.place,
					"vrrp_sync_group %s: %s already belongs to another sync group", displayName(syncGroup.name), inst)
				continue
			}
			syncGroupByInstance[inst] = n
			ifaces[inst.iface] = true
		}
		if len(ifaces) > 1 {
			t.findings.add(Differs, syncGroup.place, "vrrp_sync_group %s: headgate splits this group into one VIP for each of its %d interfaces; "+
				"if only one link fails, only the addresses on that link move",
				displayName(syncGroup.name), len(ifaces))
		}
	}
	return syncGroupByInstance
}

// The name is based on the virtual router ID, because it must be the same on all hosts.
func (t *translator) reserveName(g *group, taken map[string]bool) string {
	inst := g.primary()
	base := fmt.Sprintf("vrrp-%d", inst.vrid)
	if inst.vrid == 0 {
		base = "vrrp-" + sanitizeName(inst.name)
		t.findings.add(Differs, inst.place,
			"%s: virtual_router_id is missing, so the VIP is named %s; make sure that it has the same name on all hosts", inst, base)
	}
	for _, name := range g.candidateNames(base) {
		if !taken[name] {
			taken[name] = true
			return name
		}
	}
	// The last resort is "vrrp-51-2", "vrrp-51-3" and so on. The number depends on the order in the file, which may differ between hosts.
	for n := 2; ; n++ {
		t.findings.add(Differs, inst.place,
			"%s: several instances have the virtual_router_id %d; check that each VIP gets the same name on all hosts", inst, inst.vrid)
		if name := base + "-" + strconv.Itoa(n); !taken[name] {
			taken[name] = true
			return name
		}
	}
}

// candidateNames lists the possible names for a group, best first, such as "vrrp-51", "vrrp-51-v6" and "vrrp-51-eth0".
//
// The suffix "-v6" is needed because VRRP allows the same router ID once for IPv4 and once for IPv6. The interface suffix is needed because
// an instance with addresses on several interfaces gives one group for each. Only the group on the instance's own interface may get the
// plain name.
func (g *group) candidateNames(base string) []string {
	withInterface := base + "-" + sanitizeName(g.iface)
	onOwnInterface := g.iface == g.primary().iface
	onlyIPv6 := !slices.ContainsFunc(g.addresses, func(a address) bool { return a.prefix.Addr().Is4() })
	switch {
	case onOwnInterface && onlyIPv6:
		return []string{base, base + "-v6", withInterface}
	case onOwnInterface:
		return []string{base, withInterface}
	case onlyIPv6:
		return []string{withInterface, base + "-v6"}
	}
	return []string{withInterface}
}

func sanitizeName(name string) string {
	const maxLength = 24
	out := []byte("")
	for _, c := range []byte(name) {
		if len(out) == maxLength {
			break
		}
		switch {
		case c >= '0' && c <= '9', c >= 'A' && c <= 'Z', c >= 'a' && c <= 'z':
			out = append(out, c)
		default:
			out = append(out, '-')
		}
	}
	if len(out) == 0 || out[len(out)-1] == '-' { // a name must end with a letter or digit
		out = append(out, 'x')
	}
	return string(out)
}

func formatVIP(p netip.Prefix) string {
	if p.Bits() == p.Addr().BitLen() {
		return p.Addr().String()
	}
	return p.String()
}

func describeOrigin(g *group) string {
	text := "vrrp_instance"
	for n, inst := range g.instances {
		if n > 0 {
			text += ","
		}
		text += " " + displayName(inst.name)
	}
	return text
}

func (t *translator) reportDifferences(g *group) {
	primary := g.primary()
	for _, other := range g.instances {
		if other.priority != primary.priority {
			t.findings.add(Differs, other.place,
				"%s: this instance moves together with %s, so its priority becomes %d", other, primary, primary.priority)
		}
		if hasNoPreempt(other) != hasNoPreempt(primary) {
			t.findings.add(Differs, other.place,
				"%s: this instance moves together with %s, so it gets the nopreempt setting of that instance", other, primary)
		}
	}
	if g.iface != primary.iface {
		t.findings.add(Differs, g.addresses[0].place,
			"%s: the addresses on %s become a separate VIP; if only that link fails, only these addresses move", primary, displayName(g.iface))
	}
	if hasNoPreempt(primary) {
		t.findings.add(Differs, primary.nopreemptPlace,
			"nopreempt: in headgate, the current owner of a VIP decides whether to give it back; use the same setting on all hosts")
	}
	if primary.preemptDelay != nil {
		t.findings.add(Differs, primary.delayPlace,
			"preempt_delay: in headgate, the current owner of a VIP applies this delay before it hands the VIP to a host with a higher priority; "+
				"use the same value on all hosts")
	}
}

// Without a preempt_delay, keepalived gives the VIP back to a better host at once, whereas headgate waits for its default delay.
func (t *translator) warnOfDefaultDelay(v *config.VIP, groups []*group) {
	getsDefaultDelay := func(g *group) bool { return g.primary().preemptDelay == nil && !hasNoPreempt(g.primary()) }
	if slices.ContainsFunc(groups, getsDefaultDelay) {
		t.findings.add(Differs, Place{}, "a host with a higher priority gets its VIPs back after it has been ready for %s (vip.preemptDelay); "+
			"without preempt_delay, keepalived returns them at once", time.Duration(v.PreemptDelay))
	}
}

// applyZeroPreemptDelays handles "preempt_delay 0". An entry of vip.groups cannot express that, because 0 there means "inherit the global
// delay". So the function sets the global delay to 0. A group without any preempt_delay must not inherit this 0, and gets the default delay
// written into its own entry. v.Groups[n] is the entry that was generated from groups[n].
func applyZeroPreemptDelays(v *config.VIP, groups []*group) {
	hasZeroDelay := func(g *group) bool {
		delay := g.primary().preemptDelay
		return delay != nil && *delay == 0
	}
	if !slices.ContainsFunc(groups, hasZeroDelay) {
		return
	}
	defaultDelay := v.PreemptDelay
	v.PreemptDelay = 0
	for n, g := range groups {
		if g.primary().preemptDelay == nil {
			v.Groups[n].PreemptDelay = defaultDelay
		}
	}
}

func hoistSharedSettings(v *config.VIP) {
	if len(v.Groups) == 0 {
		return
	}
	first := v.Groups[0]
	allGroups := func(matches func(config.VIPGroup) bool) bool {
		return !slices.ContainsFunc(v.Groups, func(g config.VIPGroup) bool { return !matches(g) })
	}
	if allGroups(func(g config.VIPGroup) bool { return g.Interface == first.Interface }) {
		v.Interface = first.Interface
		for i := range v.Groups {
			v.Groups[i].Interface = ""
		}
	}
	if allGroups(func(g config.VIPGroup) bool { return g.Priority == first.Priority }) {
		v.Priority = first.Priority
		for i := range v.Groups {
			v.Groups[i].Priority = 0
		}
	}
	if allGroups(func(g config.VIPGroup) bool { return g.NoPreempt }) {
		v.NoPreempt = true
		for i := range v.Groups {
			v.Groups[i].NoPreempt = false
		}
	}
	// A delay of 0 means that the groups already inherit the global delay, which must then stay as it is.
	if first.PreemptDelay != 0 && allGroups(func(g config.VIPGroup) bool { return g.PreemptDelay == first.PreemptDelay }) {
		v.PreemptDelay = first.PreemptDelay
		for i := range v.Groups {
			v.Groups[i].PreemptDelay = 0
		}
	}
}

// The list is sorted, so that it is the same on all hosts.
func (t *translator) configureMembers(c *config.Config) {
	slices.SortFunc(t.hosts, netip.Addr.Compare)
	hosts := slices.DeleteFunc(slices.Compact(t.hosts), func(a netip.Addr) bool { return t.rejectIfVIP(c, a) })
	hostsV4 := slices.DeleteFunc(slices.Clone(hosts), netip.Addr.Is6)
	hostsV6 := slices.DeleteFunc(slices.Clone(hosts), netip.Addr.Is4)
	if len(hostsV4) > 0 && len(hostsV6) > 0 {
		t.findings.add(Differs, Place{},
			"the file has both IPv4 and IPv6 host addresses; gossip.members lists each host only once, so the addresses of one family are left out")
	}
	members := hostsV4
	if len(hostsV6) > len(hostsV4) {
		members = hostsV6
		c.Gossip.Listen = netip.AddrPortFrom(netip.IPv6Unspecified(), c.Gossip.Listen.Port())
		c.VIP.Listen = netip.AddrPortFrom(netip.IPv6Unspecified(), c.VIP.Listen.Port())
	}
	for _, h := range members {
		c.Gossip.Peers = append(c.Gossip.Peers, h.String())
	}
	// An instance that uses multicast does not name the other hosts. Report that, unless the user has listed the hosts with --member.
	if t.peersGiven {
		return
	}
	for _, p := range t.multicastInstances {
		t.findings.add(LeftOut, p, "unicast_peer is missing: keepalived finds the other hosts by multicast, "+
			"but headgate needs their addresses; pass --member for each host, or list them in gossip.members; otherwise this host has no failover")
	}
}

func (t *translator) rejectIfVIP(c *config.Config, host netip.Addr) bool {
	found := slices.ContainsFunc(c.VIP.Groups, func(g config.VIPGroup) bool {
		return slices.ContainsFunc(g.Addresses, func(text string) bool {
			p, err := config.ParseVIP(text)
			return err == nil && p.Addr() == host
		})
	})
	if found {
		t.findings.add(LeftOut, Place{},
			"unicast_peer or unicast_src_ip %s is a VIP; put the host's permanent address into gossip.members instead", host)
	}
	return found
}
