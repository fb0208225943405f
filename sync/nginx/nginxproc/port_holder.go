package nginxproc

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"headgate/internal/lazyregexp"
	hostprocess "headgate/internal/process"
)

// Holder describes the process that listens on a port, for "address already in use" messages. Unknown fields are zero.
// The file descriptors of other users' processes are hidden, so sometimes only the socket's user and systemd unit are known.
type Holder struct {
	PID  int
	Name string
	Unit string // the systemd unit, such as "apache2.service"
	User string // the name or the UID of the socket's owner
}

func (h Holder) String() string {
	var details []string
	if h.PID != 0 {
		details = append(details, "PID "+strconv.Itoa(h.PID))
	}
	if h.Unit != "" {
		details = append(details, "unit "+h.Unit)
	}
	name := h.Name
	switch {
	case name == "" && h.User != "":
		name = "a process of the user " + h.User
	case name == "":
		name = "another process"
	}
	if len(details) == 0 {
		return name
	}
	return name + " (" + strings.Join(details, ", ") + ")"
}

func (h Holder) Remedy() string {
	switch {
	// Never suggest disabling user@UID.service, because that unit runs all of a user's own services.
	case strings.HasSuffix(h.Unit, ".service") && !strings.HasPrefix(h.Unit, "user@"):
		return "systemctl disable --now " + h.Unit
	case h.PID != 0:
		return "kill " + strconv.Itoa(h.PID)
	}
	return "run ss -ltnp as root to find the process, and stop it"
}

// TakenAddress is an address on which nginx cannot listen, because another process uses it or a socket of nginx overlaps it.
type TakenAddress struct {
	Address string // as nginx writes it: "0.0.0.0:80"
	UDP     bool   // nginx uses UDP only for HTTP/3
	By      Holder

	// These fields are set if nginx itself is the holder.
	ownSocket netip.AddrPort
	confPath  string
}

func (t TakenAddress) String() string {
	// A restart of the unit would keep the sockets, and a start would reuse the old nginx.conf.
	if t.ownSocket.IsValid() {
		return fmt.Sprintf("the proxy cannot open %s while it listens on %s: drain this host and start the proxy afresh "+
			"(systemctl stop headgate headgate-proxy && rm %s && systemctl start headgate)", t.Address, t.ownSocket, t.confPath)
	}
	// For UDP, the hint in Remedy needs the option -u of ss in place of -t.
	if t.UDP {
		return "UDP port " + t.Address + " is taken by " + t.By.String() + ": free it (" +
			strings.Replace(t.By.Remedy(), "ss -ltnp", "ss -lunp", 1) + ")"
	}
	return t.Address + " is taken by " + t.By.String() + ": free it (" + t.By.Remedy() + ")"
}

// HolderOf finds the process that occupies a TCP address. ok is false if the address is free, or if the sockets cannot be listed.
func HolderOf(a netip.AddrPort) (h Holder, ok bool) {
	sockets, err := listListeningSockets()
	if err != nil {
		return Holder{}, false
	}
	for _, s := range sockets {
		if s.conflictsWith(listenAddress{AddrPort: a}) {
			return s.holder(), true
		}
	}
	return Holder{}, false
}

func (p *Proxy) findAddressesInUse(addresses []listenAddress) []TakenAddress {
	if len(addresses) == 0 {
		return nil
	}
	sockets, err := listListeningSockets()
	if err != nil {
		p.cfg.Log.Warn("cannot list the listening ports", "err", err)
		return nil
	}
	// A starting nginx may hold hundreds of the addresses itself. Search the processes once for all these sockets, and not once for each.
	sockets = slices.DeleteFunc(sockets, func(s listeningSocket) bool { return !slices.ContainsFunc(addresses, s.conflictsWith) })
	pidByInode := lowestPIDsWith(sockets...)
	var found []TakenAddress
	for _, a := range addresses {
		for _, s := range sockets {
			if !s.conflictsWith(a) {
				continue
			}
			if h := s.describeHolder(pidByInode[s.inode]); !p.isOwnNginx(h) {
				found = append(found, TakenAddress{Address: a.String(), UDP: a.udp, By: h})
				break
			}
		}
	}
	return found
}

// findOwnOverlaps finds the TCP addresses that a reload cannot bind, because nginx opens its new sockets before it closes the old ones.
// That affects a change from a specific address to the wildcard of the same port, and the reverse.
func (p *Proxy) findOwnOverlaps(conf, previousConf []byte) []TakenAddress {
	wanted := parseListenAddresses(conf)
	previous := parseListenAddresses(previousConf)
	if slices.Equal(wanted, previous) {
		return nil
	}
	sockets, _ := listListeningSockets() // Without the list, the reload itself runs into the conflict.
	var found []TakenAddress
	for _, a := range wanted {
		sharesWildcardSocket := slices.ContainsFunc(wanted, func(other listenAddress) bool {
			return other != a && !other.udp && other.Addr().IsUnspecified() && other.Port() == a.Port() && other.Addr().Is4() == a.Addr().Is4()
		})
		if a.udp || sharesWildcardSocket {
			continue
		}
		for _, s := range sockets {
			overlaps := s.address != a.AddrPort && s.conflictsWith(a)
			if overlaps && slices.Contains(previous, listenAddress{AddrPort: s.address}) && p.isOwnNginx(s.holder()) {
				found = append(found, TakenAddress{Address: a.String(), ownSocket: s.address, confPath: p.cfg.Conf})
				break
			}
		}
	}
	return found
}

// isOwnNginx returns true for an unknown holder, to avoid blaming another program.
func (p *Proxy) isOwnNginx(h Holder) bool {
	if p.cfg.Unit != "" && h.Unit == p.cfg.Unit {
		return true
	}
	if h.PID == 0 {
		// The process is hidden from this user, so only its unit can identify it. nginx's own unit would have matched above.
		isUnknown := h.Unit == ""
		return isUnknown
	}
	holderProcess, ok := inspectProcess(h.PID)
	if !ok { // The process has exited, so the holder is unknown.
		return true
	}
	// A master is recognised by the configuration file in its command line, which works even before nginx has set its process title.
	if strings.Contains(holderProcess.title+" ", " -c "+p.cfg.Conf+" ") {
		return true
	}
	// A worker is recognised by its master or, if the master has died, by the fact that it has this proxy's control socket open.
	parent, ok := inspectProcess(holderProcess.parent)
	if ok && parent.isMasterFor(p.cfg.Conf) {
		return true
	}
	isWorker := strings.HasPrefix(holderProcess.title, workerTitle)
	return isWorker && hostprocess.ByPID(holderProcess.pid).HasAnySocket(p.controlInodes()...)
}

func (p *Proxy) controlInodes() []uint64 {
	controlSocket := p.cfg.Sockets[0] // the control socket is always listed first
	inodes, err := hostprocess.UnixListeners(controlSocket)
	if err != nil {
		return nil
	}
	return inodes
}

// listenDirective captures the address and the options of a directive such as "listen 0.0.0.0:443 quic reuseport;"
// (https://nginx.org/en/docs/http/ngx_http_core_module.html#listen).
var listenDirective = lazyregexp.New(`(?m)^\s*listen\s+([^\s;]+)([^;\n]*)`)

type listenAddress struct {
	netip.AddrPort
	udp bool
}

func parseListenAddresses(conf []byte) []listenAddress {
	var all []listenAddress
	for _, m := range listenDirective.FindAllSubmatch(conf, -1) {
		a, err := netip.ParseAddrPort(string(m[1]))
		options := strings.Fields(string(m[2]))
		address := listenAddress{AddrPort: a, udp: slices.Contains(options, "quic")}
		if err == nil && !slices.Contains(all, address) {
			all = append(all, address)
		}
	}
	return all
}

func addedAddresses(conf, previousConf []byte) []listenAddress {
	known := parseListenAddresses(previousConf)
	return slices.DeleteFunc(parseListenAddresses(conf), func(a listenAddress) bool { return slices.Contains(known, a) })
}

// listeningSocket is a listening TCP socket or an unconnected UDP socket.
type listeningSocket struct {
	address netip.AddrPort
	udp     bool
	v6Only  bool // IPV6_V6ONLY
	inode   uint32
	uid     uint32
	cgroup  uint64 // the ID of the socket's cgroup, or 0 on Linux before 5.9, which does not report it
}

// conflictsWith reports whether the socket prevents nginx from binding the address (ip(7), ipv6(7)). It ignores SO_REUSEPORT.
func (socket listeningSocket) conflictsWith(a listenAddress) bool {
	if socket.udp != a.udp || socket.address.Port() != a.Port() {
		return false
	}
	bound := socket.address.Addr()
	wanted := a.Addr()
	if sameFamily := bound.Is4() == wanted.Is4(); sameFamily {
		return bound == wanted || bound.IsUnspecified() || wanted.IsUnspecified()
	}
	// Across families, only a dual-stack socket on [::] conflicts, because it also occupies the IPv4 port. nginx's own IPv6 sockets are
	// never dual-stack.
	return bound.Is6() && bound.IsUnspecified() && !socket.v6Only
}

// These constants belong to the kernel's netlink interface for listing sockets (include/uapi/linux/inet_diag.h).
const (
	diagRequestSize  = 56 // sizeof(struct inet_diag_req_v2)
	diagResponseSize = 72 // sizeof(struct inet_diag_msg), which is followed by attributes
	diagAttrV6Only   = 11 // INET_DIAG_SKV6ONLY
	diagAttrCgroup   = 21 // INET_DIAG_CGROUP_ID
	stateListen      = 10 // TCP_LISTEN
	stateClose       = 7  // TCP_CLOSE, the state of an unconnected UDP socket
)

// diagRequest is inet_diag_req_v2 for all sockets that listen.
type diagRequest struct {
	family uint8
	udp    bool
}

func (r diagRequest) Serialize() []byte {
	b := make([]byte, diagRequestSize)
	protocol := byte(unix.IPPROTO_TCP)
	state := stateListen
	if r.udp {
		protocol = unix.IPPROTO_UDP
		state = stateClose
	}
	const familyOffset, protocolOffset, statesOffset = 0, 1, 4
	b[familyOffset] = r.family
	b[protocolOffset] = protocol
	binary.NativeEndian.PutUint32(b[statesOffset:], 1<<state) // a bit mask of the wanted socket states
	return b
}

func (diagRequest) Len() int { return diagRequestSize }

func listListeningSockets() ([]listeningSocket, error) {
	return querySockets(
		diagRequest{family: unix.AF_INET}, diagRequest{family: unix.AF_INET6},
		diagRequest{family: unix.AF_INET, udp: true}, diagRequest{family: unix.AF_INET6, udp: true},
	)
}

func querySockets(requests ...diagRequest) ([]listeningSocket, error) {
	var sockets []listeningSocket
	for _, query := range requests {
		request := nl.NewNetlinkRequest(nl.SOCK_DIAG_BY_FAMILY, unix.NLM_F_DUMP)
		request.AddData(query)
		responses, err := request.Execute(unix.NETLINK_INET_DIAG, 0) // 0 accepts responses of any message type.
		mayBeUnsupported := query.family == unix.AF_INET6 || query.udp
		if mayBeUnsupported && errors.Is(err, unix.ENOENT) {
			continue // no IPv6, or a kernel without udp_diag
		}
		if err != nil {
			return nil, fmt.Errorf("ask the kernel for sockets: %w", err)
		}
		for _, response := range responses {
			if l, ok := parseListener(response); ok {
				l.udp = query.udp
				sockets = append(sockets, l)
			}
		}
	}
	return sockets, nil
}

// parseListener decodes a struct inet_diag_msg and its attributes.
func parseListener(b []byte) (listeningSocket, bool) {
	if len(b) < diagResponseSize {
		return listeningSocket{}, false
	}
	const (
		familyOffset = 0
		portOffset   = 4
		ipOffset     = 8
		uidOffset    = 64
		inodeOffset  = 68
	)
	ipLength := net.IPv6len
	if b[familyOffset] == unix.AF_INET {
		ipLength = net.IPv4len
	}
	ip, ok := netip.AddrFromSlice(b[ipOffset : ipOffset+ipLength])
	socket := listeningSocket{
		address: netip.AddrPortFrom(ip.Unmap(), binary.BigEndian.Uint16(b[portOffset:])), // An IPv6 socket can bind an IPv4 address.
		uid:     binary.NativeEndian.Uint32(b[uidOffset:]),
		inode:   binary.NativeEndian.Uint32(b[inodeOffset:]),
	}
	attributes, err := nl.ParseRouteAttr(b[diagResponseSize:])
	if err != nil {
		return socket, ok // the address is known anyway
	}
	for _, a := range attributes {
		switch {
		case a.Attr.Type == diagAttrV6Only && len(a.Value) >= 1:
			socket.v6Only = a.Value[0] != 0
		case a.Attr.Type == diagAttrCgroup && len(a.Value) >= 8:
			socket.cgroup = binary.NativeEndian.Uint64(a.Value)
		}
	}
	return socket, ok
}

func (socket listeningSocket) holder() Holder {
	return socket.describeHolder(lowestPIDsWith(socket)[socket.inode])
}

func (socket listeningSocket) describeHolder(pid int) Holder {
	h := Holder{User: strconv.FormatUint(uint64(socket.uid), 10)}
	if u, err := user.LookupId(h.User); err == nil {
		h.User = u.Username
	}
	if pid != 0 {
		h.PID = pid
		h.Name = hostprocess.ByPID(pid).Name()
		h.Unit = unitOf(pid)
		return h
	}
	dir := cgroupFolder(socket.cgroup)
	if dir == "" {
		return h
	}
	h.Unit = unitOfCgroup(dir)
	// Any process of the cgroup may have the socket, so name one only if all run the same program.
	if pids := cgroupPIDs(dir); len(pids) > 0 && allRunSameProgram(pids) {
		h.PID = pids[0]
		h.Name = hostprocess.ByPID(pids[0]).Name()
	}
	return h
}

// lowestPIDsWith maps the inode of each socket to the lowest PID that has the socket open, which for nginx is the master. The search is
// expensive, because it may read every file descriptor of the host.
func lowestPIDsWith(sockets ...listeningSocket) map[uint32]int {
	missing := map[uint64]bool{}
	for _, s := range sockets {
		missing[uint64(s.inode)] = true
	}
	pidByInode := map[uint32]int{}
	all, _ := hostprocess.Host.All() // without /proc, no process is visible
	for _, candidate := range all {
		if len(missing) == 0 {
			break
		}
		inodes, _ := candidate.SocketInodes() // The process may have exited, or belong to another user.
		for _, inode := range inodes {
			if missing[inode] {
				delete(missing, inode)
				pidByInode[uint32(inode)] = candidate.PID
			}
		}
	}
	return pidByInode
}

func unitOf(pid int) string {
	for _, cgroup := range hostprocess.ByPID(pid).Cgroups() {
		if unit := unitOfCgroup(cgroup); unit != "" {
			return unit
		}
	}
	return ""
}

func unitOfCgroup(path string) string {
	for part := range strings.SplitSeq(path, "/") {
		if strings.HasSuffix(part, ".service") || strings.HasSuffix(part, ".scope") {
			return part
		}
	}
	return ""
}

func cgroupRoots() []string { return []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} }

// cgroupFolder finds a cgroup by its ID, which is the inode number of its folder. It returns "" if the cgroup is not visible.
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
				return nil //nolint:nilerr // skip cgroups that disappear during the walk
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

func cgroupPIDs(dir string) []int {
	text, err := os.ReadFile(filepath.Join(dir, "cgroup.procs"))
	if err != nil {
		return nil
	}
	var pids []int
	for field := range strings.FieldsSeq(string(text)) {
		if pid, err := strconv.Atoi(field); err == nil && pid > 0 {
			pids = append(pids, pid)
		}
	}
	slices.Sort(pids)
	return pids
}

func allRunSameProgram(pids []int) bool {
	for _, pid := range pids {
		if hostprocess.ByPID(pid).Name() != hostprocess.ByPID(pids[0]).Name() {
			return false
		}
	}
	return true
}
