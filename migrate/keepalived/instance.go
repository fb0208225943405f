package keepalived

import (
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"headgate/config"
)

// instance is a parsed vrrp_instance block of keepalived.conf. The translator methods in this file fill it, and add a finding for each
// setting that is left out or behaves differently in headgate.
type instance struct {
	place     Place
	name      string
	iface     string // "" if not set
	vrid      int    // virtual_router_id; 0 if not set
	priority  int
	master    bool           // state MASTER
	nopreempt Place          // the line of nopreempt; zero if not set
	delay     *time.Duration // preempt_delay; nil if not set
	delayed   Place
	addresses []address
	multicast bool // no unicast_peer
}

// address is an entry of virtual_ipaddress.
type address struct {
	place  Place
	prefix netip.Prefix
	dev    string // "" means the instance's interface
}

func (i *instance) String() string { return "vrrp_instance " + shown(i.name) }

const (
	usualPriority = 100  // the default of both keepalived and headgate
	ownerPriority = 255  // reserved for the address owner (RFC 5798 section 5.2.4)
	mostPriority  = 254  // headgate's limit
	mostDelay     = 1000 // seconds
	mostRouterID  = 255
	maxHosts      = 32
)

var interfaceName = regexp.MustCompile(`^[A-Za-z0-9._@-]{1,15}$`)

func (t *translator) instance(s *statement) {
	i := &instance{place: s.place, name: s.word(1), priority: usualPriority, multicast: true}
	for _, inner := range s.block {
		t.instanceKeyword(i, inner)
	}
	own := map[string]bool{i.iface: true}
	for _, a := range i.addresses {
		own[a.dev] = true
	}
	for _, inner := range s.block {
		if inner.keyword() == "track_interface" {
			t.trackInterface(inner, i.String(), own)
		}
	}
	t.preemption(i)
	if i.multicast && len(i.addresses) > 0 {
		t.multicast = append(t.multicast, i.place)
	}
	if i.iface == "" && slices.ContainsFunc(i.addresses, func(a address) bool { return a.dev == "" }) {
		i.iface = t.usual
		t.findings.add(Differs, i.place, "%s: no interface: it becomes %s, keepalived's default; write vip.interface if it is another one", i, shown(i.iface))
	}
	if len(i.addresses) == 0 {
		t.findings.add(LeftOut, i.place, "%s: no address that can be shared: it becomes no VIP", i)
	}
	t.instances = append(t.instances, i)
}

func (t *translator) instanceKeyword(i *instance, s *statement) {
	switch s.keyword() {
	case "state":
		t.state(i, s)
	case "interface":
		if !interfaceName.MatchString(s.word(1)) {
			t.findings.add(LeftOut, s.place, "%s: interface %s: no name of an interface: write vip.interface", i, shown(s.word(1)))
			return
		}
		i.iface = s.word(1)
	case "virtual_router_id":
		i.vrid = t.number(i, s, 1, mostRouterID)
	case "priority":
		t.priority(i, s)
	case "nopreempt":
		i.nopreempt = s.place
	case "preempt_delay":
		t.preemptDelay(i, s)
	case "virtual_ipaddress", "virtual_ipaddress_excluded":
		t.addresses(i, s)
	case "unicast_peer":
		i.multicast = false
		t.peers(i, s)
	case "unicast_src_ip", "mcast_src_ip":
		t.host(i, s.place, s.word(1))
	case "track_script", "track_process":
		t.track(s, i.String())
	case "track_interface": // readInstance handles it after all addresses are known
	case "notify", "notify_master", "notify_backup", "notify_fault", "notify_stop":
		t.hook(s, i.String())
	case "strict_mode":
		if !off(s.word(1)) {
			t.remark(s, t.keywords.instance)
		}
	default:
		t.remark(s, t.keywords.instance)
	}
}

// off reports whether the value of a boolean setting is false. In keepalived, a missing value means true.
func off(word string) bool { return word == "off" || word == "false" || word == "no" }

func (t *translator) state(i *instance, s *statement) {
	switch s.word(1) {
	case "MASTER":
		i.master = true
		t.findings.add(Note, s.place, "state MASTER is left out: the ready host with the highest priority owns a VIP")
	case "BACKUP":
	default:
		t.findings.add(Note, s.place, "%s: state %s is neither MASTER nor BACKUP, and left out", i, shown(s.word(1)))
	}
}

// number reads a whole number, and gives 0 when it is invalid or outside of its range.
func (t *translator) number(i *instance, s *statement, least, most int) int {
	n, err := strconv.Atoi(s.word(1))
	if err != nil || n < least || n > most {
		t.findings.add(LeftOut, s.place, "%s: %s %s: no whole number from %d to %d", i, s.keyword(), shown(s.word(1)), least, most)
		return 0
	}
	return n
}

func (t *translator) priority(i *instance, s *statement) {
	n := t.number(i, s, 1, ownerPriority)
	switch n {
	case 0:
		t.findings.add(Differs, s.place, "%s: its priority becomes %d", i, usualPriority)
		return
	case ownerPriority:
		t.findings.add(Differs, s.place, "%s: priority %d becomes %d: no host owns an address for good; no other one may have as much", i, ownerPriority, mostPriority)
		n = mostPriority
	}
	i.priority = n
}

func (t *translator) preemptDelay(i *instance, s *statement) {
	seconds, err := strconv.ParseFloat(s.word(1), 64)
	if err != nil || !(seconds >= 0 && seconds <= mostDelay) {
		t.findings.add(LeftOut, s.place, "%s: preempt_delay %s: no number of seconds from 0 to %d; it becomes vip.preemptDelay", i, shown(s.word(1)), mostDelay)
		return
	}
	d := time.Duration(seconds * float64(time.Second)).Round(time.Millisecond)
	i.delay = &d
	i.delayed = s.place
}

// preemption drops nopreempt and preempt_delay from an instance with state MASTER, because keepalived ignores them there.
func (t *translator) preemption(i *instance) {
	if !i.master {
		return
	}
	if i.nopreempt.Line > 0 {
		t.findings.add(Differs, i.nopreempt, "%s: nopreempt is left out: with state MASTER keepalived ignores it, too; write nopreempt: true on all hosts if you want it", i)
		i.nopreempt = Place{}
	}
	if i.delay != nil {
		t.findings.add(Differs, i.delayed, "%s: preempt_delay is left out: with state MASTER keepalived ignores it, too; see vip.preemptDelay", i)
		i.delay = nil
	}
}

func (t *translator) peers(i *instance, s *statement) {
	lines := s.block
	if len(s.words) > 1 {
		lines = append([]*statement{{place: s.place, words: s.words[1:]}}, lines...)
	}
	for _, inner := range lines {
		words := inner.words
		for n := 0; n < len(words); n++ {
			switch words[n] {
			case "min_ttl", "max_ttl":
				n++
				t.findings.add(Note, inner.place, "min_ttl and max_ttl are left out: heartbeats are authenticated")
			default:
				t.host(i, inner.place, words[n])
			}
		}
	}
}

// host adds the address of a member. Like keepalived, it ignores everything after "-" or "/" (inet_stosockaddr in lib/utils.c);
// people often append the prefix length.
func (t *translator) host(i *instance, at Place, text string) {
	first, _, ranged := strings.Cut(text, "-")
	if !ranged {
		first, _, _ = strings.Cut(text, "/")
	}
	a, err := netip.ParseAddr(first)
	if err != nil || a.Zone() != "" || a.Is4In6() || !a.IsGlobalUnicast() {
		t.findings.add(LeftOut, at, "%s: %s cannot be an address of a host (%s): write one that the others reach into gossip.members", i, shown(text), whyNoHost(first))
		return
	}
	if ranged {
		t.findings.add(LeftOut, at, "%s: %s: of a range only the first address counts, with keepalived, too: write the address of each further host into gossip.members", i, shown(text))
	}
	if slices.Contains(t.hosts, a) {
		return
	}
	if len(t.hosts) >= maxHosts {
		t.findings.add(LeftOut, at, "more than %d hosts: headgate is made for 2 to 16", maxHosts)
		return
	}
	t.hosts = append(t.hosts, a)
}

// whyNoHost explains why a text is not a valid host address. keepalived would reject these too, except for a link-local address.
func whyNoHost(text string) string {
	_, portErr := netip.ParseAddrPort(text)
	_, err := netip.ParseAddr(text)
	switch {
	case strings.Contains(text, "$"):
		return "this parameter is not defined"
	case portErr == nil:
		return "it has a port, and keepalived ignores it: leave the port out"
	case err != nil && hostName.MatchString(text):
		return "it is a name, and keepalived ignores it"
	}
	return "a global unicast one is wanted"
}

// hostName requires a letter, so that it does not match a mistyped address.
var hostName = regexp.MustCompile(`^[A-Za-z0-9._-]*[A-Za-z][A-Za-z0-9._-]*$`)

func (t *translator) addresses(i *instance, s *statement) {
	lines := s.block
	if len(s.words) > 1 {
		lines = append([]*statement{{place: s.place, words: s.words[1:]}}, lines...)
	}
	for _, inner := range lines {
		t.addressLine(i, inner)
	}
}

// addressLine reads one line of virtual_ipaddress: an address with its options (keepalived.conf(5)). Any word that is not an option is
// treated as another address.
func (t *translator) addressLine(i *instance, s *statement) {
	var found []address
	dev := ""
	for n := 0; n < len(s.words); n++ {
		word := s.words[n]
		switch option, known := t.options[word]; {
		case word == "dev" && interfaceName.MatchString(s.word(n+1)):
			dev = s.word(n + 1)
			n++
		case word == "dev":
			t.findings.add(LeftOut, s.place, "%s: dev %s: no name of an interface: the address goes to that of the instance", i, shown(s.word(n+1)))
			n++
		case known:
			n += option.values
			if option.say != "" && (option.values == 0 || s.word(n) != option.usual) {
				t.findings.add(option.kind, s.place, "%s: %s", word, strings.TrimPrefix(option.say, option.kind.String()+": "))
			}
		default:
			if a, ok := t.address(i, s.place, word); ok {
				found = append(found, a)
			}
		}
	}
	for _, a := range found {
		a.dev = dev
		i.addresses = append(i.addresses, a)
	}
}

func (t *translator) address(i *instance, at Place, text string) (address, bool) {
	switch a, err := netip.ParseAddr(text); {
	case strings.Contains(text, "$"):
		t.findings.add(LeftOut, at, "%s: %s: this parameter is not defined: write the address into vip.groups", i, shown(text))
		return address{}, false
	case err == nil && a.Is6() && a.IsLinkLocalUnicast():
		t.findings.add(LeftOut, at, "%s: %s: clients on other networks cannot reach a link-local address; VRRPv3 wants one, headgate does not", i, shown(text))
		return address{}, false
	}
	p, err := config.ParseVIP(text)
	if err != nil {
		t.findings.add(LeftOut, at, "%s: %s is not an address that can be shared: write one such as 192.0.2.10 or 2001:db8::10 into vip.groups", i, shown(text))
		return address{}, false
	}
	return address{place: at, prefix: p}, true
}

// unprintable is true for text that YAML, a log or a terminal would not show as it is.
func unprintable(text string) bool {
	return !utf8.ValidString(text) || strings.ContainsFunc(text, func(c rune) bool { return !unicode.IsPrint(c) })
}
