package addr

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"slices"
	"strconv"
	"strings"

	"headgate/internal/lazyregexp"
	"headgate/internal/process"
)

// Sysctl is the result of checking one kernel setting that virtual IP addresses (VIPs) depend on.
type Sysctl struct {
	Key     string // in the notation of sysctl(8), for example "net.ipv4.ip_nonlocal_bind"
	Have    string // the effective value after EnsureSysctls has run
	Want    string
	Changed bool
	Err     error // why the setting could not be read or corrected; nil on success

	consequence string
	path        string // relative to /proc/sys
}

// Warning returns a message for the administrator, including the command that fixes the setting. It is "" if the setting is correct.
func (s Sysctl) Warning() string {
	if s.Err == nil {
		return ""
	}
	return fmt.Sprintf("%s is %s, want %s (%s): run %s, and put it into /etc/sysctl.d to keep it: %v",
		s.Key, s.Have, s.Want, s.consequence, sysctlCommand(s.path, s.Want), s.Err)
}

// AffectsARP reports whether this is one of the settings that keep a host from responding to ARP for another host's VIP.
func (s Sysctl) AffectsARP() bool { return strings.Contains(s.path, "/arp_") }

// interfaceNamePattern matches the names that the kernel accepts for an interface. A name becomes part of a path below /proc/sys, so
// EnsureSysctls also rejects "." and "..".
var interfaceNamePattern = lazyregexp.New(`^[^/\s:]{1,15}$`)

// EnsureSysctls checks the kernel settings that VIPs on the interface need, and corrects wrong values. It returns one result per
// setting. If a setting cannot be written, for example under systemd's ProtectKernelTunables, its result has an Err and a Warning.
// IPv6 settings are skipped if the kernel has no IPv6.
//
//   - arp_ignore=1, arp_announce=2: the host responds to ARP for a VIP only on the interface that has the VIP, and never uses a VIP
//     as the sender of its ARP requests. The kernel uses the higher of the values for "all" and for the interface.
//   - promote_secondaries=1: removing a VIP does not remove the other addresses in its subnet.
//   - ip_nonlocal_bind=1, for IPv4 and IPv6: the proxy may listen on a VIP that is currently on another host.
//
// The function itself fails only if the interface name is invalid, or with [ErrNoLink] if there is no such interface.
func EnsureSysctls(iface string) ([]Sysctl, error) {
	if !interfaceNamePattern.MatchString(iface) || iface == "." || iface == ".." {
		return nil, fmt.Errorf("interface %q: a name has 1 to 15 characters, without spaces, slashes and colons", iface)
	}
	if _, err := process.Host.Sysctl("net/ipv4/conf/" + iface + "/forwarding"); errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("interface %s: %w", iface, ErrNoLink)
	}
	var all []Sysctl
	for _, r := range sysctlRules(iface) {
		if s, exists := r.enforce(); exists {
			all = append(all, s)
		}
	}
	return all, nil
}

type sysctlRule struct {
	path        string // relative to /proc/sys
	globalPath  string // the same setting for all interfaces, or ""; the higher of the two values applies
	want        string // the value to write if the current value is not acceptable
	acceptable  []string
	consequence string
}

const confDir, globalConfDir = "net/ipv4/conf/", "net/ipv4/conf/all/"

// arpIgnoreRule asks for arp_ignore=1. It also accepts the value 2, with which the kernel responds only to ARP requests from the
// interface's own subnets. The values 3 to 8 would hide the VIP, or respond for addresses of other interfaces.
func arpIgnoreRule(iface string) sysctlRule {
	return sysctlRule{
		path: confDir + iface + "/arp_ignore", globalPath: globalConfDir + "arp_ignore", want: "1", acceptable: []string{"1", "2"},
		consequence: "otherwise hosts answer ARP for a VIP that they do not own",
	}
}

func arpAnnounceRule(iface string) sysctlRule {
	return sysctlRule{
		path: confDir + iface + "/arp_announce", globalPath: globalConfDir + "arp_announce", want: "2", acceptable: []string{"2"},
		consequence: "otherwise a VIP becomes the sender of ARP requests",
	}
}

// InterfacesThatRevealLoopback lists the interfaces that answer ARP for the addresses of the loopback interface, and those that may use
// such an address as the sender of a request.
func InterfacesThatRevealLoopback() (answering, announcing []string, err error) {
	links, err := net.Interfaces()
	for _, l := range links {
		if l.Flags&net.FlagBroadcast == 0 { // The other interfaces do not use ARP.
			continue
		}
		if arpIgnoreRule(l.Name).isViolated() {
			answering = append(answering, l.Name)
		}
		if arpAnnounceRule(l.Name).isViolated() {
			announcing = append(announcing, l.Name)
		}
	}
	return answering, announcing, err
}

func (r sysctlRule) isViolated() bool {
	value, err := r.effectiveValue()
	return err == nil && !slices.Contains(r.acceptable, value)
}

func (r sysctlRule) hasStricterValue() bool {
	value, err := r.effectiveValue()
	return err == nil && value != r.want && slices.Contains(r.acceptable, value)
}

func sysctlRules(iface string) []sysctlRule {
	return []sysctlRule{
		arpIgnoreRule(iface),
		arpAnnounceRule(iface),
		{
			path: confDir + iface + "/promote_secondaries", globalPath: globalConfDir + "promote_secondaries", want: "1", acceptable: []string{"1"},
			consequence: "otherwise removing a VIP also removes other addresses of its network",
		},
		{
			path: "net/ipv4/ip_nonlocal_bind", want: "1", acceptable: []string{"1"},
			consequence: "otherwise the proxy cannot listen on a VIP of another host",
		},
		{
			path: "net/ipv6/ip_nonlocal_bind", want: "1", acceptable: []string{"1"},
			consequence: "otherwise the proxy cannot listen on a VIP of another host",
		},
	}
}

func (r sysctlRule) enforce() (_ Sysctl, exists bool) {
	result := Sysctl{Key: sysctlKey(r.path), Want: r.want, consequence: r.consequence, path: r.path}
	have, err := r.effectiveValue()
	if errors.Is(err, fs.ErrNotExist) {
		return result, false
	}
	if err != nil {
		result.Have = "unknown"
		result.Err = err
		return result, true
	}
	result.Have = have
	if slices.Contains(r.acceptable, have) {
		return result, true
	}
	result.Err = process.Host.SetSysctl(r.path, r.want)
	if result.Err != nil {
		return result, true
	}
	result.Changed = true
	result.Have, result.Err = r.effectiveValue()
	if result.Err == nil && !slices.Contains(r.acceptable, result.Have) {
		// The setting for all interfaces is higher, and overrides the value that was just written. Lowering it would affect the other
		// interfaces too, so that is left to the administrator.
		result.Key = sysctlKey(r.globalPath)
		result.path = r.globalPath
		result.Changed = false
		result.Err = errors.New("the kernel uses the higher of the values for 'all' and for the interface")
	}
	return result, true
}

func (r sysctlRule) effectiveValue() (string, error) {
	value, err := readNumber(r.path)
	if err != nil || r.globalPath == "" {
		return strconv.Itoa(value), err
	}
	globalValue, err := readNumber(r.globalPath)
	return strconv.Itoa(max(value, globalValue)), err
}

func readNumber(path string) (int, error) {
	text, err := process.Host.Sysctl(path)
	if err != nil {
		return 0, err
	}
	number, err := strconv.Atoi(text)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", sysctlKey(path), err)
	}
	return number, nil
}

func sysctlCommand(path, value string) string { return "sysctl -w " + sysctlKey(path) + "=" + value }

func sysctlKey(path string) string {
	return strings.NewReplacer("/", ".", ".", "/").Replace(path)
}
