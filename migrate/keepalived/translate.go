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
			t.findings.add(Note, script.place, "%s: left out, because nothing tracks it", script.title)
		}
	}
}

func (t *translator) reportKeyword(s *statement, table map[string]remark) {
	name := displayName(s.keyword())
	r, known := table[s.keyword()]
	if !known {
		t.findings.add(LeftOut, s.place, "%s: no keyword that is known here (keepalived.conf(5) of version 2.2.7); is it misspelt?", name)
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
			t.findings.add(LeftOut, script.place, "%s: headgate runs no scripts: let a systemd timer run it, "+
				"and call 'headgate drain' when it fails and 'headgate undrain' when it succeeds again", script.title)
		case hasWeight:
			t.findings.add(Differs, script.place,
				"%s: checking the proxy is built in, all the time (vip.proxyTimeout), and not a matter of weight: "+
					"a host whose proxy is dead or hung owns no VIP", script.title)
		default:
			t.findings.add(Note, script.place, "%s: checking the proxy is built in, all the time (vip.proxyTimeout); "+
				"if the script looks at more than that, let it call 'headgate drain' and 'headgate undrain'", script.title)
		}
		if script.checksAPIServer || script.checksHAProxy {
			t.findings.add(Differs, script.place,
				"if the VIP carries Kubernetes API servers beside other ports, or on another port than theirs, "+
					"vip.controlPlane cannot serve them: apply a Service for them before the hand-over, "+
					"as in the manual's 'Migrate from HAProxy and keepalived'")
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
			t.findings.add(LeftOut, inner.place, "%s: track_interface %s: headgate watches the link that carries the VIP, and no other: "+
				"if a host without this one must not serve, let a script call 'headgate drain'", blockTitle, displayName(name))
		case hasInlineWeight(inner):
			t.findings.add(Differs, inner.place, "%s: track_interface %s: its weight is left out: a host whose link is down owns no VIP on it",
				blockTitle, displayName(name))
		}
	}
}

// notification is the program for vip.notify. headgate runs the same program for all VIPs, so the first one in the file is used.
type notification struct {
	argv  []string
	place Place
}

// headgate appends four arguments when it runs the program, such as "INSTANCE web MASTER 100". In the messages below, the "last argument
// but one" is therefore the state (MASTER), and the "last argument but two" is the name of the VIP (web).
func (t *translator) readNotify(s *statement, blockTitle string) {
	cmd, err := readCommand(s.raw)
	switch {
	case err != nil:
		t.findings.add(LeftOut, s.place, "%s: %s: %v: write the program into vip.notify", blockTitle, s.keyword(), err)
		return
	case !safeProgram.MatchString(cmd.argv[0]) || slices.ContainsFunc(cmd.argv, isUnprintable):
		t.findings.add(LeftOut, s.place, "%s: %s: vip.notify wants an absolute path of letters, digits and ._+-, "+
			"and arguments without control characters: call this program from one", blockTitle, s.keyword())
		return
	case s.keyword() != "notify":
		state := strings.ToUpper(strings.TrimPrefix(s.keyword(), "notify_"))
		t.findings.add(LeftOut, s.place,
			"%s: %s: headgate runs one program for all states (vip.notify): let that one call this script when its last argument but one is %s",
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
		t.findings.add(Differs, s.place, "notify: vip.notify runs without a shell and without privileges, and gets the same four arguments "+
			"for every VIP: INSTANCE, the name of the VIP as it is called here, MASTER, BACKUP, FAULT or STOP, and the priority")
	case !slices.Equal(t.notify.argv, cmd.argv):
		t.findings.add(LeftOut, s.place, "%s: notify: there is one vip.notify for all VIPs, and it is that of line %d: "+
			"let that program look at its last argument but two, the name of the VIP", blockTitle, t.notify.place.Line)
	}
}

// safeProgram matches the program paths that config allows for vip.notify.
var safeProgram = lazyregexp.New(`^/[A-Za-z0-9/._+-]*$`)
