package nginxproc

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	hostprocess "headgate/internal/process"
)

// Holder is the process that listens on an address, as far as we can see: the descriptors of other users' processes are hidden, but the
// control group of a socket is not. The zero value is an unknown holder.
type Holder struct {
	PID  int    // 0: not known
	Name string // of the program; "": not known
	Unit string // of systemd, such as "apache2.service"; "": none, or not known
	User string // the owner of the socket: a name, or else a number
}

// String names the holder as well as it is known.
func (h Holder) String() string {
	var in []string
	if h.PID != 0 {
		in = append(in, "PID "+strconv.Itoa(h.PID))
	}
	if h.Unit != "" {
		in = append(in, "unit "+h.Unit)
	}
	name := h.Name
	switch {
	case name == "" && h.User != "":
		name = "a process of the user " + h.User
	case name == "":
		name = "another process"
	}
	if len(in) == 0 {
		return name
	}
	return name + " (" + strings.Join(in, ", ") + ")"
}

// Remedy is the command that frees the address.
func (h Holder) Remedy() string {
	switch {
	case strings.HasSuffix(h.Unit, ".service") && !strings.HasPrefix(h.Unit, "user@"):
		return "systemctl disable --now " + h.Unit
	case h.PID != 0:
		return "kill " + strconv.Itoa(h.PID)
	}
	return "ss -ltnp, as root, shows its process: stop that"
}

// Taken is an address that nginx cannot listen on because another process does.
type Taken struct {
	Address string // as nginx writes it: "0.0.0.0:80"
	UDP     bool   // only HTTP/3 needs it
	By      Holder
}

// String says who has the address and how to free it.
func (t Taken) String() string {
	if t.UDP {
		return "UDP port " + t.Address + " is taken by " + t.By.String() + ": free it (" + strings.Replace(t.By.Remedy(), "ss -ltnp", "ss -lunp", 1) + ")"
	}
	return t.Address + " is taken by " + t.By.String() + ": free it (" + t.By.Remedy() + ")"
}

// HolderOf finds the process whose socket keeps others from listening on a. ok is false if there is none, or the kernel does not say.
func HolderOf(a netip.AddrPort) (h Holder, ok bool) {
	all, err := listening()
	if err != nil {
		return Holder{}, false
	}
	for _, s := range all {
		if s.excludes(endpoint{AddrPort: a}) {
			return s.holder(), true
		}
	}
	return Holder{}, false
}

// occupied returns those of the addresses that other programs listen on.
func (p *Proxy) occupied(addresses []endpoint) []Taken {
	if len(addresses) == 0 {
		return nil
	}
	all, err := listening()
	if err != nil {
		p.cfg.Log.Warn("cannot list the listening ports", "err", err)
		return nil
	}
	var found []Taken
	for _, a := range addresses {
		for _, s := range all {
			if !s.excludes(a) {
				continue
			}
			if h := s.holder(); !p.isOurs(h) {
				found = append(found, Taken{Address: a.String(), UDP: a.udp, By: h})
				break
			}
		}
	}
	return found
}

// isOurs reports whether the holder is our nginx. An unknown one counts as ours, so that no other program is blamed wrongly.
func (p *Proxy) isOurs(h Holder) bool {
	if p.cfg.Unit != "" && h.Unit == p.cfg.Unit {
		return true
	}
	if h.PID == 0 {
		return h.Unit == ""
	}
	one, ok := inspect(h.PID)
	// A master that is starting still has its command line instead of a title.
	if !ok || strings.Contains(one.title+" ", " -c "+p.cfg.Conf+" ") {
		return true
	}
	parent, ok := inspect(one.parent)
	return ok && parent.runs(p.cfg.Conf) ||
		strings.HasPrefix(one.title, workerTitle) && hostprocess.ByPID(one.pid).HasAnySocket(p.controlInodes()...)
}

// controlInodes are the inodes of our control socket. Orphaned workers hold it, too.
func (p *Proxy) controlInodes() []uint64 {
	inodes, err := hostprocess.UnixListeners(p.cfg.Sockets[0])
	if err != nil {
		return nil
	}
	return inodes
}

// listenDirective finds the addresses of a configuration (https://nginx.org/en/docs/http/ngx_http_core_module.html#listen).
var listenDirective = regexp.MustCompile(`(?m)^\s*listen\s+([^\s;]+)([^;\n]*)`)

// endpoint is an address to listen on, of TCP or UDP.
type endpoint struct {
	netip.AddrPort
	udp bool
}

// addresses are those that a configuration listens on, each once, without unix sockets.
func addresses(conf []byte) []endpoint {
	var all []endpoint
	for _, m := range listenDirective.FindAllSubmatch(conf, -1) {
		a, err := netip.ParseAddrPort(string(m[1]))
		at := endpoint{a, slices.Contains(strings.Fields(string(m[2])), "quic")}
		if err == nil && !slices.Contains(all, at) {
			all = append(all, at)
		}
	}
	return all
}

// newIn returns the addresses of conf that before does not listen on.
func newIn(conf, before []byte) []endpoint {
	known := addresses(before)
	return slices.DeleteFunc(addresses(conf), func(a endpoint) bool { return slices.Contains(known, a) })
}

// listener is a listening TCP socket or an unconnected UDP socket.
type listener struct {
	address netip.AddrPort
	udp     bool
	only6   bool // IPV6_V6ONLY
	inode   uint32
	user    uint32
	cgroup  uint64 // 0: not reported (Linux before 5.9)
}

// excludes reports whether nobody else can listen on a while the socket does (ip(7), ipv6(7); SO_REUSEPORT is not in use).
func (l listener) excludes(a endpoint) bool {
	have := l.address.Addr()
	want := a.Addr()
	switch {
	case l.udp != a.udp, l.address.Port() != a.Port():
		return false
	case have.Is4() == want.Is4():
		return have == want || have.IsUnspecified() || want.IsUnspecified()
	case have.Is6():
		return have.IsUnspecified() && !l.only6 // it takes IPv4 as well; nginx sets IPV6_V6ONLY on its own
	}
	return false
}

// What inet_diag says, from include/uapi/linux/inet_diag.h: a request of 56 bytes, an answer of 72 with attributes behind.
const (
	diagRequestSize = 56
	diagAnswerSize  = 72
	diagOnly6       = 11 // INET_DIAG_SKV6ONLY
	diagCgroup      = 21 // INET_DIAG_CGROUP_ID
	stateListen     = 10 // TCP_LISTEN
	stateClose      = 7  // TCP_CLOSE, the state of an unconnected UDP socket
)

// diagRequest is inet_diag_req_v2 for all sockets that listen.
type diagRequest struct {
	family uint8
	udp    bool
}

// Serialize implements nl.NetlinkRequestData.
func (r diagRequest) Serialize() []byte {
	b := make([]byte, diagRequestSize)
	protocol := byte(unix.IPPROTO_TCP)
	state := stateListen
	if r.udp {
		protocol = unix.IPPROTO_UDP
		state = stateClose
	}
	b[0], b[1] = r.family, protocol
	binary.NativeEndian.PutUint32(b[4:], 1<<state)
	return b
}

// Len implements nl.NetlinkRequestData.
func (diagRequest) Len() int { return diagRequestSize }

// listening lists the sockets of this network namespace that listen (sock_diag(7)).
func listening() ([]listener, error) {
	return socketsOf([]diagRequest{{unix.AF_INET, false}, {unix.AF_INET6, false}, {unix.AF_INET, true}, {unix.AF_INET6, true}}...)
}

func socketsOf(requests ...diagRequest) ([]listener, error) {
	var all []listener
	for _, of := range requests {
		request := nl.NewNetlinkRequest(nl.SOCK_DIAG_BY_FAMILY, unix.NLM_F_DUMP)
		request.AddData(of)
		answers, err := request.Execute(unix.NETLINK_INET_DIAG, 0)
		if errors.Is(err, unix.ENOENT) && (of.family == unix.AF_INET6 || of.udp) {
			continue // no IPv6, or a kernel without udp_diag
		}
		if err != nil {
			return nil, fmt.Errorf("ask the kernel for sockets: %w", err)
		}
		for _, a := range answers {
			if l, ok := parseListener(a); ok {
				l.udp = of.udp
				all = append(all, l)
			}
		}
	}
	return all, nil
}

// parseListener reads inet_diag_msg with its attributes.
func parseListener(b []byte) (listener, bool) {
	if len(b) < diagAnswerSize {
		return listener{}, false
	}
	ip, ok := netip.AddrFromSlice(b[8:24])
	if b[0] == unix.AF_INET {
		ip, ok = netip.AddrFromSlice(b[8:12])
	}
	l := listener{
		address: netip.AddrPortFrom(ip, binary.BigEndian.Uint16(b[4:])),
		user:    binary.NativeEndian.Uint32(b[64:]), inode: binary.NativeEndian.Uint32(b[68:]),
	}
	attributes, err := nl.ParseRouteAttr(b[diagAnswerSize:])
	if err != nil {
		return l, ok // the address is known anyway
	}
	for _, a := range attributes {
		switch {
		case a.Attr.Type == diagOnly6 && len(a.Value) >= 1:
			l.only6 = a.Value[0] != 0
		case a.Attr.Type == diagCgroup && len(a.Value) >= 8:
			l.cgroup = binary.NativeEndian.Uint64(a.Value)
		}
	}
	return l, ok
}

// holder finds the process: by its descriptors where we may see them, else by the control group that the socket was made in.
func (l listener) holder() Holder {
	h := Holder{User: strconv.FormatUint(uint64(l.user), 10)}
	if u, err := user.LookupId(h.User); err == nil {
		h.User = u.Username
	}
	if pid := openedBy(l.inode); pid != 0 {
		h.PID, h.Name, h.Unit = pid, hostprocess.ByPID(pid).Name(), unitOf(pid)
		return h
	}
	dir := cgroupFolder(l.cgroup)
	if dir == "" {
		return h
	}
	h.Unit = unitIn(dir)
	if pids := members(dir); len(pids) > 0 && oneProgram(pids) {
		h.PID, h.Name = pids[0], hostprocess.ByPID(pids[0]).Name()
	}
	return h
}

// openedBy returns the lowest PID that has the socket open, which for nginx is the master; 0 if none is visible.
func openedBy(inode uint32) int {
	all, _ := hostprocess.Host.All() // without /proc, no process is visible
	for _, candidate := range all {
		if candidate.HasAnySocket(uint64(inode)) {
			return candidate.PID
		}
	}
	return 0
}

func unitOf(pid int) string {
	for _, cgroup := range hostprocess.ByPID(pid).Cgroups() {
		if unit := unitIn(cgroup); unit != "" {
			return unit
		}
	}
	return ""
}

// unitIn is the outermost unit that a control group belongs to: a service, or the session of a user.
func unitIn(path string) string {
	for part := range strings.SplitSeq(path, "/") {
		if strings.HasSuffix(part, ".service") || strings.HasSuffix(part, ".scope") {
			return part
		}
	}
	return ""
}

// cgroupRoots are where the unified hierarchy may be mounted.
func cgroupRoots() []string { return []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} }

// cgroupFolder finds a control group by its ID, which is the inode of its folder; "" where it is not seen.
func cgroupFolder(id uint64) string {
	if id == 0 {
		return ""
	}
	found := ""
	for _, root := range cgroupRoots() {
		var system unix.Statfs_t
		if err := unix.Statfs(root, &system); err != nil || system.Type != unix.CGROUP2_SUPER_MAGIC {
			continue
		}
		_ = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
			if err != nil || !entry.IsDir() {
				return nil //nolint:nilerr // what vanishes meanwhile is not what we look for
			}
			var stat unix.Stat_t
			if unix.Lstat(path, &stat) == nil && stat.Ino == id {
				found = path
				return fs.SkipAll
			}
			return nil
		})
	}
	return found
}

// members are the processes of a control group, in order.
func members(dir string) []int {
	text, err := os.ReadFile(filepath.Join(dir, "cgroup.procs"))
	if err != nil {
		return nil
	}
	var pids []int
	for _, field := range strings.Fields(string(text)) {
		if pid, err := strconv.Atoi(field); err == nil && pid > 0 {
			pids = append(pids, pid)
		}
	}
	slices.Sort(pids)
	return pids
}

// oneProgram reports whether all the processes run the same program.
func oneProgram(pids []int) bool {
	for _, pid := range pids {
		if hostprocess.ByPID(pid).Name() != hostprocess.ByPID(pids[0]).Name() {
			return false
		}
	}
	return true
}
