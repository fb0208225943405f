package nat

import (
	"errors"
	"net"
	"os"
	"slices"
	"strings"

	"github.com/google/nftables"

	"headgate/internal/statefile"
)

// guard says where the host forwards only because of us.
type guard struct {
	Interfaces []int `json:"interfaces,omitempty"` // by index, which a rename keeps
	All        bool  `json:"all,omitempty"`
}

func (g guard) equal(o guard) bool { return g.All == o.All && slices.Equal(g.Interfaces, o.Interfaces) }

// changes are the kernel settings that we have changed. They are in the file before they are in the kernel.
type changes struct {
	Guards  [2]guard `json:"forwarding"` // of IPv4 and IPv6
	Liberal bool     `json:"liberal"`
}

// liberalKey lets packets pass whose sequence numbers have moved on while another host carried the connection.
const liberalKey = "netfilter/nf_conntrack_tcp_be_liberal"

func (c changes) store(path string) error { return statefile.Save(path, c, 0o640) }

// sysctl returns a setting below net, or "" if the kernel has none.
func sysctl(key string) string {
	text, _ := os.ReadFile("/proc/sys/net/" + key)
	return strings.TrimSpace(string(text))
}

// setSysctl ignores settings that do not exist: an interface may go at any time.
func setSysctl(key, value string) error {
	if now := sysctl(key); now == value || now == "" {
		return nil
	}
	return os.WriteFile("/proc/sys/net/"+key, []byte(value), 0o644)
}

// switches are the settings by which one family forwards.
type switches struct {
	conf string
	// perInterface is "" for IPv6 before Linux 6.17, which has only one switch.
	perInterface string
}

func (f family) switches() switches {
	switch {
	case f.table.Family == nftables.TableFamilyIPv4:
		return switches{"ipv4/conf/", "/forwarding"}
	case sysctl("ipv6/conf/all/force_forwarding") != "":
		return switches{"ipv6/conf/", "/force_forwarding"}
	}
	return switches{conf: "ipv6/conf/"}
}

// needed returns where forwarding has to be on because of us. That is nowhere once somebody else has made the host a router.
func (s switches) needed(old guard, links []net.Interface) guard {
	if sysctl(s.conf+"all/forwarding") != "0" {
		return guard{All: old.All && sysctl(s.conf+"default/forwarding") == "0"}
	}
	if s.perInterface == "" {
		return guard{All: true}
	}
	var g guard
	for _, l := range links {
		if l.Flags&net.FlagLoopback == 0 && (slices.Contains(old.Interfaces, l.Index) || sysctl(s.conf+l.Name+s.perInterface) == "0") {
			g.Interfaces = append(g.Interfaces, l.Index)
		}
	}
	return g
}

// turn sets forwarding to "0" or "1" where the guard applies.
func (s switches) turn(g guard, links []net.Interface, value string) error {
	if g.All {
		return s.turnAll(links, value)
	}
	var errs []error
	for _, l := range links {
		if slices.Contains(g.Interfaces, l.Index) {
			errs = append(errs, setSysctl(s.conf+l.Name+s.perInterface, value))
		}
	}
	return errors.Join(errs...)
}

// turnAll sets the global switch of IPv6 alone. By itself it would make each interface a router's, which ignores router
// advertisements, and would delete the default routes that came from them.
func (s switches) turnAll(links []net.Interface, value string) error {
	if sysctl(s.conf+"all/forwarding") == value {
		return nil
	}
	var errs []error
	var restore [][2]string
	for _, l := range append([]net.Interface{{Name: "default"}}, links...) {
		router := s.conf + l.Name + "/forwarding"
		advertisements := s.conf + l.Name + "/accept_ra"
		restore = append(restore, [2]string{router, sysctl(router)})
		if sysctl(advertisements) == "1" {
			restore = append(restore, [2]string{advertisements, "1"})
			errs = append(errs, setSysctl(advertisements, "2"))
		}
	}
	errs = append(errs, setSysctl(s.conf+"all/forwarding", value))
	for _, setting := range restore {
		errs = append(errs, setSysctl(setting[0], setting[1]))
	}
	return errors.Join(errs...)
}

// SettingsChanged reports whether somebody has changed a setting that Apply depends on.
func (r *Rules) SettingsChanged() bool {
	for i, t := range r.tables {
		if !r.forwards[i] || r.network[i] == nil {
			continue
		}
		s := t.switches()
		links := r.network[i].Links
		isOff := !s.needed(guard{}, links).equal(guard{})
		if isOff || !s.needed(t.guard, links).equal(t.guard) || sysctl(liberalKey) == "0" || t.sourceRoutingChanged(r.network[i]) {
			return true
		}
	}
	return false
}
