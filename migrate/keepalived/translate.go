package keepalived

import (
	"net/netip"
	"slices"
	"strings"

	"headgate/internal/lazyregexp"
)

type translator struct {
	findings           *findingCollector
	scripts            map[string]*checkScript // by name
	instances          []*instance
	syncGroups         []*syncGroup
	defaultInterface   string       // for instances that name none
	hosts              []netip.Addr // the addresses of the hosts that share the virtual IPs (VIPs)
	peersGiven         bool         // the user has listed those hosts, in Options.Peers
	multicastInstances []Place      // the instances without unicast_peer
	notify             notification
	origins            []string // for each VIP group, the instances that it came from

	// keywords has a table for each of three places in the file: the top level, global_defs, and vrrp_instance or vrrp_sync_group.
	keywords       struct{ top, global, instance map[string]remark }
	addressOptions map[string]option
}

func newTranslator(f *findingCollector, peers []netip.Addr) *translator {
	t := &translator{
		findings: f, scripts: map[string]*checkScript{}, defaultInterface: "eth0", hosts: slices.Clone(peers), peersGiven: len(peers) > 0,
	}
	t.keywords.top = topKeywords()
	t.keywords.global = globalKeywords()
	t.keywords.instance = instanceKeywords()
	t.addressOptions = addressOptions()
	return t
}

// checkScript is a vrrp_script or a vrrp_track_process.
type checkScript struct {
	place           Place
	title           string // keyword and name, for messages
	checksProxy     bool   // the script checks the proxy, which headgate does by itself
	checksAPIServer bool
	checksHAProxy   bool
	used            bool // an instance or sync group tracks it
	hasWeight       bool
}

// syncGroup is a vrrp_sync_group.
type syncGroup struct {
	place   Place
	name    string
	members []string
}

// Scripts and global_defs are read first, because an instance may refer to a script that is defined after it.
func (t *translator) translateFile(block []*statement) {
	for _, s := range block {
		switch s.keyword() {
		case "vrrp_script", "vrrp_track_process":
			t.readScript(s)
		case "global_defs":
			t.readGlobalDefs(s)
		}
	}
	for _, s := range block {
		switch s.keyword() {
		case "vrrp_script", "vrrp_track_process", "global_defs": // already read
		case "vrrp_instance":
			t.readInstance(s)
		case "vrrp_sync_group":
			t.readSyncGroup(s)
		default:
			t.reportKeyword(s, t.keywords.top)
		}
	}
	for _, script := range t.scripts {
		if !script.used {
			t.findings.add(Note, script.place, "%s: left out, because no instance or sync group tracks it", script.title)
		}
	}
}

func (t *translator) reportKeyword(s *statement, table map[string]remark) {
	name := displayName(s.keyword())
	r, known := table[s.keyword()]
	if !known {
		t.findings.add(LeftOut, s.place, "%s: unknown keyword; check its spelling (this command knows the keywords of keepalived 2.2.7)", name)
		return
	}
	message := r.message
	if message == "" {
		return
	}
	if r.kind == LeftOut { // The report already prints "left out" in front of such a finding.
		message = strings.TrimPrefix(message, "left out: ")
	}
	t.findings.add(r.kind, s.place, "%s: %s", name, message)
}

func (t *translator) readGlobalDefs(s *statement) {
	for _, inner := range s.block {
		if inner.keyword() == "default_interface" && interfaceNamePattern.MatchString(inner.word(1)) {
			t.defaultInterface = inner.word(1)
			continue
		}
		t.reportKeyword(inner, t.keywords.global)
	}
}

func (t *translator) readScript(s *statement) {
	script := &checkScript{place: s.place, title: s.keyword() + " " + displayName(s.word(1))}
	for _, inner := range s.block {
		switch inner.keyword() {
		case "script", "process":
			command := strings.Join(inner.words[1:], " ")
			script.checksProxy = proxyName.MatchString(command) || localURL.MatchString(command)
			script.checksAPIServer = apiServerCheck.MatchString(s.word(1) + " " + command)
			script.checksHAProxy = strings.Contains(strings.ToLower(s.word(1)+" "+command), "haproxy")
		case "weight":
			script.hasWeight = inner.word(1) != "0"
		}
	}
	t.scripts[s.word(1)] = script
}

var (
	// proxyName matches the proxies that headgate replaces. Checks of them are built in.
	proxyName      = lazyregexp.New(`(?i)(^|[^a-z])(nginx|openresty|haproxy)([^a-z]|$)`)
	apiServerCheck = lazyregexp.New(`(?i)api[-_]?server|kube[-_]?api|\b6443\b`)
	localURL       = lazyregexp.New(`(?i)\bhttps?://(localhost|127\.[0-9.]+|\[::1\])([:/ ]|$)`)
)

func hasInlineWeight(line *statement) bool { return line.word(1) == "weight" && line.word(2) != "0" }

func (t *translator) reportTrackedScripts(s *statement, blockTitle string) {
	for _, inner := range s.block {
		name := inner.keyword()
		script, found := t.scripts[name]
		if !found {
			t.findings.add(LeftOut, inner.place, "%s: %s: there is no such vrrp_script or vrrp_track_process", blockTitle, displayName(name))
			continue
		}
		script.used = true
		hasWeight := script.hasWeight || hasInlineWeight(inner)
		switch {
		case script.checksAPIServer:
			t.findings.add(LeftOut, script.place, "%s: checking Kubernetes API servers is built in: move their VIP to vip.controlPlane.address, "+
				"and list them in vip.controlPlane.nodes; an edge host cannot be one of these nodes", script.title)
		case !script.checksProxy:
			t.findings.add(LeftOut, script.place, "%s: headgate runs no check scripts; run this one from a systemd timer, "+
				"and call 'headgate drain --force' when it fails and 'headgate undrain' when it succeeds again", script.title)
		case hasWeight:
			t.findings.add(Differs, script.place,
				"%s: headgate checks its proxy continuously (vip.proxyTimeout) and uses no weights; "+
					"a host whose proxy is dead or hung gives up all VIPs", script.title)
		default:
			t.findings.add(Note, script.place, "%s: headgate checks its proxy continuously (vip.proxyTimeout); "+
				"if the script also checks something else, make it call 'headgate drain --force' and 'headgate undrain'", script.title)
		}
		if script.checksAPIServer || script.checksHAProxy {
			t.findings.add(Differs, script.place,
				"vip.controlPlane cannot serve a VIP that has other ports besides the Kubernetes API, "+
					"or whose port differs from that of the API servers; "+
					"in that case, apply a Service for the API servers before you move the VIP (see 'Migrate from HAProxy and keepalived' in the manual)")
		}
	}
}

func (t *translator) readSyncGroup(s *statement) {
	group := &syncGroup{place: s.place, name: s.word(1)}
	blockTitle := "vrrp_sync_group " + displayName(group.name)
	for _, inner := range s.block {
		switch inner.keyword() {
		case "group":
			group.members = append(group.members, inner.values()...)
		case "track_script", "track_process":
			t.reportTrackedScripts(inner, blockTitle)
		case "track_interface":
			t.reportTrackedInterfaces(inner, blockTitle, nil) // A sync group has no VIP interfaces of its own.
		case "notify", "notify_master", "notify_backup", "notify_fault", "notify_stop":
			t.readNotify(inner, blockTitle)
		default:
			t.reportKeyword(inner, t.keywords.instance)
		}
	}
	t.syncGroups = append(t.syncGroups, group)
}

// headgate watches only the interfaces that carry VIPs, which vipInterfaces lists.
func (t *translator) reportTrackedInterfaces(s *statement, blockTitle string, vipInterfaces map[string]bool) {
	for _, inner := range s.block {
		name := inner.keyword()
		switch {
		case !vipInterfaces[name]:
			t.findings.add(LeftOut, inner.place, "%s: track_interface %s: headgate watches only the interface that carries the VIP; "+
				"if the host must stop serving when this other interface fails, call 'headgate drain --force' from a script",
				blockTitle, displayName(name))
		case hasInlineWeight(inner):
			t.findings.add(Differs, inner.place,
				"%s: track_interface %s: the weight is left out; a host always gives up the VIPs of an interface whose link is down",
				blockTitle, displayName(name))
		}
	}
}

// notification is the program for vip.notify. headgate runs the same program for all VIPs, so the first one in the file is used.
type notification struct {
	argv  []string
	place Place
}

// headgate appends four arguments when it runs the program, such as "INSTANCE web MASTER 100". The messages count them from the end,
// because the program may have arguments of its own before them.
func (t *translator) readNotify(s *statement, blockTitle string) {
	cmd, err := readCommand(s.raw)
	switch {
	case err != nil:
		t.findings.add(LeftOut, s.place, "%s: %s: %v; set the program in vip.notify yourself", blockTitle, s.keyword(), err)
		return
	case !safeProgram.MatchString(cmd.argv[0]) || slices.ContainsFunc(cmd.argv, isUnprintable):
		t.findings.add(LeftOut, s.place, "%s: %s: vip.notify needs an absolute path of letters, digits and ._+-, "+
			"and arguments without control characters; call this program from a wrapper script with such a path", blockTitle, s.keyword())
		return
	case s.keyword() != "notify":
		state := strings.ToUpper(strings.TrimPrefix(s.keyword(), "notify_"))
		t.findings.add(LeftOut, s.place,
			"%s: %s: headgate runs one program for all states (vip.notify); "+
				"make that program call this script when the second argument from the end is %s",
			blockTitle, s.keyword(), state)
		return
	}
	if len(cmd.userAndGroup) > 0 {
		t.findings.add(Differs, s.place, "%s: notify: user and group are left out: vip.notify runs as the user of the VIP process (headgate)",
			blockTitle)
	}
	switch {
	case t.notify.argv == nil:
		t.notify = notification{cmd.argv, s.place}
		t.findings.add(Differs, s.place, "notify: vip.notify runs without a shell and without privileges; it gets four arguments: "+
			"the word INSTANCE, the VIP's name in headgate.yaml, the state (MASTER, BACKUP, FAULT or STOP), and the priority")
	case !slices.Equal(t.notify.argv, cmd.argv):
		t.findings.add(LeftOut, s.place, "%s: notify: headgate runs one vip.notify program for all VIPs, and uses the one from line %d; "+
			"that program gets the VIP's name as the third argument from the end", blockTitle, t.notify.place.Line)
	}
}

// safeProgram matches the program paths that config allows for vip.notify.
var safeProgram = lazyregexp.New(`^/[A-Za-z0-9/._+-]*$`)
