package keepalived

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"headgate/config"
	"headgate/internal/lazyregexp"
)

// instance is a parsed vrrp_instance block of keepalived.conf.
type instance struct {
	place          Place
	name           string
	iface          string // "" if not set
	vrid           int    // virtual_router_id; 0 if not set
	priority       int
	isMaster       bool           // state MASTER
	nopreemptPlace Place          // the line of nopreempt; zero if not set
	preemptDelay   *time.Duration // preempt_delay; nil if not set
	delayPlace     Place          // the line of preempt_delay
	addresses      []address
	multicast      bool
}

// address is an entry of virtual_ipaddress.
type address struct {
	place  Place
	prefix netip.Prefix
	dev    string // "" means the instance's interface
}

func (i *instance) String() string { return "vrrp_instance " + displayName(i.name) }

const (
	defaultPriority = 100  // the default of both keepalived and headgate
	ownerPriority   = 255  // reserved for the address owner (RFC 5798 section 5.2.4)
	maxPriority     = 254  // headgate's limit
	maxPreemptDelay = 1000 // seconds
	maxRouterID     = 255
	maxHosts        = 32
)

var interfaceNamePattern = lazyregexp.New(`^[A-Za-z0-9._@-]{1,15}$`)

func (t *translator) readInstance(s *statement) {
	inst := &instance{place: s.place, name: s.word(1), priority: defaultPriority, multicast: true}
	for _, inner := range s.block {
		t.readInstanceStatement(inst, inner)
	}
	// headgate always tracks the link of an interface that has a virtual IP (VIP). So track_interface needs a finding only for the others.
	vipInterfaces := map[string]bool{inst.iface: true}
	for _, a := range inst.addresses {
		vipInterfaces[a.dev] = true
	}
	for _, inner := range s.block {
		if inner.keyword() == "track_interface" {
			t.reportTrackedInterfaces(inner, inst.String(), vipInterfaces)
		}
	}
	t.dropPreemptionForMaster(inst)
	if inst.multicast && len(inst.addresses) > 0 {
		t.multicastInstances = append(t.multicastInstances, inst.place) // These are reported later, unless the user has listed the hosts.
	}
	someAddressLacksDev := slices.ContainsFunc(inst.addresses, func(a address) bool { return a.dev == "" })
	if inst.iface == "" && someAddressLacksDev {
		inst.iface = t.defaultInterface
		t.findings.add(Differs, inst.place,
			"%s: no interface is set, so keepalived's default %s is used; set vip.interface if you need another one",
			inst, displayName(inst.iface))
	}
	if len(inst.addresses) == 0 {
		t.findings.add(LeftOut, inst.place, "%s: this instance has no address that headgate can use as a VIP", inst)
	}
	t.instances = append(t.instances, inst)
}

func (t *translator) readInstanceStatement(inst *instance, s *statement) {
	switch s.keyword() {
	case "state":
		t.readState(inst, s)
	case "interface":
		if !interfaceNamePattern.MatchString(s.word(1)) {
			t.findings.add(LeftOut, s.place, "%s: interface %s is not a valid interface name; set vip.interface", inst, displayName(s.word(1)))
			return
		}
		inst.iface = s.word(1)
	case "virtual_router_id":
		inst.vrid = t.readNumber(inst, s, 1, maxRouterID)
	case "priority":
		t.readPriority(inst, s)
	case "nopreempt":
		inst.nopreemptPlace = s.place
	case "preempt_delay":
		t.readPreemptDelay(inst, s)
	case "virtual_ipaddress", "virtual_ipaddress_excluded":
		t.readAddresses(inst, s)
	case "unicast_peer":
		inst.multicast = false
		t.readUnicastPeers(inst, s)
	case "unicast_src_ip", "mcast_src_ip":
		t.addHost(inst, s.place, s.word(1))
	case "track_script", "track_process":
		t.reportTrackedScripts(s, inst.String())
	case "track_interface": // readInstance handles it after all addresses are known
	case "notify", "notify_master", "notify_backup", "notify_fault", "notify_stop":
		t.readNotify(s, inst.String())
	case "strict_mode":
		if !isOff(s.word(1)) {
			t.reportKeyword(s, t.keywords.instance)
		}
	default:
		t.reportKeyword(s, t.keywords.instance)
	}
}

// In keepalived, a missing value means true.
func isOff(word string) bool { return word == "off" || word == "false" || word == "no" }

func (t *translator) readState(inst *instance, s *statement) {
	switch s.word(1) {
	case "MASTER":
		inst.isMaster = true
		t.findings.add(Note, s.place, "state MASTER is left out: in headgate, the ready host with the highest priority owns the VIP")
	case "BACKUP": // the default
	default:
		t.findings.add(Note, s.place, "%s: state %s is left out, because it is neither MASTER nor BACKUP", inst, displayName(s.word(1)))
	}
}

func (t *translator) readNumber(inst *instance, s *statement, lowest, highest int) int {
	n, err := strconv.Atoi(s.word(1))
	if err != nil || n < lowest || n > highest {
		t.findings.add(LeftOut, s.place,
			"%s: %s %s is not a whole number from %d to %d", inst, s.keyword(), displayName(s.word(1)), lowest, highest)
		return 0
	}
	return n
}

func (t *translator) readPriority(inst *instance, s *statement) {
	n := t.readNumber(inst, s, 1, ownerPriority)
	switch n {
	case 0: // invalid, which readNumber has reported
		t.findings.add(Differs, s.place, "%s: the priority is invalid, so the default %d is used", inst, defaultPriority)
	case ownerPriority:
		t.findings.add(Differs, s.place,
			"%s: priority %d becomes %d, because headgate has no permanent address owner; give all other hosts a lower priority",
			inst, ownerPriority, maxPriority)
		inst.priority = maxPriority
	default:
		inst.priority = n
	}
}

func (t *translator) readPreemptDelay(inst *instance, s *statement) {
	seconds, err := strconv.ParseFloat(s.word(1), 64)
	inRange := seconds >= 0 && seconds <= maxPreemptDelay // false for NaN
	if err != nil || !inRange {
		t.findings.add(LeftOut, s.place, "%s: preempt_delay %s is not a number of seconds from 0 to %d; vip.preemptDelay applies instead",
			inst, displayName(s.word(1)), maxPreemptDelay)
		return
	}
	d := time.Duration(seconds * float64(time.Second)).Round(time.Millisecond)
	inst.preemptDelay = &d
	inst.delayPlace = s.place
}

// dropPreemptionForMaster drops nopreempt and preempt_delay from an instance with state MASTER, because keepalived ignores them there.
func (t *translator) dropPreemptionForMaster(inst *instance) {
	if !inst.isMaster {
		return
	}
	if hasNoPreempt(inst) {
		t.findings.add(Differs, inst.nopreemptPlace,
			"%s: nopreempt is left out, because keepalived also ignores it with state MASTER; if you want it, set nopreempt: "+
				"true on all hosts", inst)
		inst.nopreemptPlace = Place{}
	}
	if inst.preemptDelay != nil {
		t.findings.add(Differs, inst.delayPlace,
			"%s: preempt_delay is left out, because keepalived also ignores it with state MASTER; see vip.preemptDelay", inst)
		inst.preemptDelay = nil
	}
}

// bodyLines returns the lines of a statement's block. Arguments on the keyword's own line, as in `unicast_peer 10.0.0.2`, count as the
// first line.
func bodyLines(s *statement) []*statement {
	if len(s.words) <= 1 {
		return s.block
	}
	arguments := &statement{place: s.place, words: s.words[1:]}
	return append([]*statement{arguments}, s.block...)
}

func (t *translator) readUnicastPeers(inst *instance, s *statement) {
	for _, inner := range bodyLines(s) {
		words := inner.words
		for n := 0; n < len(words); n++ {
			switch words[n] {
			case "min_ttl", "max_ttl":
				n++
				t.findings.add(Note, inner.place, "min_ttl and max_ttl are left out: headgate authenticates its heartbeats instead")
			default:
				t.addHost(inst, inner.place, words[n])
			}
		}
	}
}

// Like keepalived (inet_stosockaddr in lib/utils.c), addHost reads both the range "10.0.0.2-5" and the prefix "10.0.0.2/24" as 10.0.0.2.
func (t *translator) addHost(inst *instance, at Place, text string) {
	addressText, _, isRange := strings.Cut(text, "-")
	if !isRange {
		addressText, _, _ = strings.Cut(text, "/")
	}
	hostIP, err := netip.ParseAddr(addressText)
	isPlainUnicast := hostIP.IsGlobalUnicast() && hostIP.Zone() == "" && !hostIP.Is4In6()
	if err != nil || !isPlainUnicast {
		t.findings.add(LeftOut, at, "%s: %s is not a valid host address (%s); add an address that the other hosts can reach to gossip.members",
			inst, displayName(text), explainInvalidHost(addressText))
		return
	}
	if isRange {
		t.findings.add(LeftOut, at,
			"%s: %s is a range, and only its first address is used, as in keepalived; add the address of each other host to gossip.members",
			inst, displayName(text))
	}
	if slices.Contains(t.hosts, hostIP) {
		return
	}
	if len(t.hosts) >= maxHosts {
		t.findings.add(LeftOut, at, "the file names more than %d hosts; headgate is designed for groups of 2 to 16", maxHosts)
		return
	}
	t.hosts = append(t.hosts, hostIP)
}

// explainInvalidHost explains why a text is not a valid host address. keepalived would reject these too, except for a link-local address.
func explainInvalidHost(text string) string {
	_, addressWithPortErr := netip.ParseAddrPort(text)
	_, addressErr := netip.ParseAddr(text)
	switch {
	case strings.Contains(text, "$"):
		return "this parameter is not defined"
	case addressWithPortErr == nil:
		return "it has a port, so keepalived ignores it too"
	case addressErr != nil && hostNamePattern.MatchString(text):
		return "it is a hostname, so keepalived ignores it too"
	}
	return "it must be a global unicast address"
}

// The pattern requires a letter, so that it does not match a mistyped address.
var hostNamePattern = lazyregexp.New(`^[A-Za-z0-9._-]*[A-Za-z][A-Za-z0-9._-]*$`)

func (t *translator) readAddresses(inst *instance, s *statement) {
	for _, inner := range bodyLines(s) {
		t.readAddressLine(inst, inner)
	}
}

// readAddressLine reads one line of virtual_ipaddress: an address with its options, such as "192.0.2.10/24 dev eth1 scope global".
// Any word that is not an option is treated as another address.
func (t *translator) readAddressLine(inst *instance, s *statement) {
	var lineAddresses []address
	dev := ""
	for n := 0; n < len(s.words); n++ {
		word, argument := s.words[n], s.word(n+1)
		if word == "dev" {
			if interfaceNamePattern.MatchString(argument) {
				dev = argument
			} else {
				t.findings.add(LeftOut, s.place, "%s: dev %s is not a valid interface name, so the address uses the interface of the instance",
					inst, displayName(argument))
			}
			n++
			continue
		}
		if addressOption, known := t.addressOptions[word]; known {
			t.reportAddressOption(s.place, addressOption, word, argument)
			n += addressOption.argCount
			continue
		}
		if a, ok := t.parseAddress(inst, s.place, word); ok {
			lineAddresses = append(lineAddresses, a)
		}
	}
	// The option dev applies to all addresses of the line, even if it comes after them.
	for _, a := range lineAddresses {
		a.dev = dev
		inst.addresses = append(inst.addresses, a)
	}
}

// reportAddressOption reports an option that headgate lacks, unless it asks for what headgate does anyway, as "scope global" does.
func (t *translator) reportAddressOption(at Place, o option, keyword, argument string) {
	isNeutral := o.argCount > 0 && argument == o.neutralValue
	if o.message == "" || isNeutral {
		return
	}
	// The report prints the kind, such as "left out", in front of each finding. If the message starts with the same words, drop them there.
	message := strings.TrimPrefix(o.message, o.kind.String()+": ")
	t.findings.add(o.kind, at, "%s: %s", keyword, message)
}

func (t *translator) parseAddress(inst *instance, at Place, text string) (address, bool) {
	switch a, err := netip.ParseAddr(text); {
	case strings.Contains(text, "$"):
		t.findings.add(LeftOut, at,
			"%s: %s uses a parameter that is not defined; add the address to vip.groups yourself", inst, displayName(text))
		return address{}, false
	case err == nil && a.Is6() && a.IsLinkLocalUnicast():
		t.findings.add(LeftOut, at,
			"%s: %s is a link-local address, which clients on other networks cannot reach; unlike VRRPv3, headgate does not need one",
			inst, displayName(text))
		return address{}, false
	}
	p, err := config.ParseVIP(text)
	if err != nil {
		t.findings.add(LeftOut, at, "%s: %s is not a valid VIP address; add one such as 192.0.2.10 or 2001:db8::10 to vip.groups",
			inst, displayName(text))
		return address{}, false
	}
	return address{place: at, prefix: p}, true
}

// isUnprintable is true for text that YAML, a log or a terminal would not show as it is.
func isUnprintable(text string) bool {
	return !utf8.ValidString(text) || strings.ContainsFunc(text, func(c rune) bool { return !unicode.IsPrint(c) })
}
