package doctor

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"headgate/internal/process"
)

// socket is one that listens.
type socket struct {
	address netip.AddrPort
	inode   uint64
}

// listening is a socket with its processes, the lowest PID first: of an nginx that is the master.
type listening struct {
	socket
	holders []holder
}

// holder is a process.
type holder struct {
	pid  int
	name string
	unit string // of systemd
	line string // command line, with a space behind each word
	ours bool
}

// The states of sockets, as the kernel writes them (include/net/tcp_states.h).
const (
	established = "01"
	listen      = "0A"
	unconnected = "07" // of UDP: takes packets of anybody
)

// parseSockets reads /proc/net/tcp or tcp6 (proc(5)): those in one state. A line that it does not understand is left out.
func parseSockets(text, wanted string) []socket {
	var all []socket
	// The kernel writes the file page by page, and repeats sockets if others are opened meanwhile.
	seen := map[process.Socket]bool{}
	for s := range process.ScanSockets(strings.NewReader(text)) {
		if s.State == wanted && !seen[s] {
			seen[s] = true
			all = append(all, socket{s.Local, s.Inode})
		}
	}
	return all
}

// held finds every listening socket of this network namespace, and whose it is as far as we may see.
func (r *run) held() ([]listening, error) {
	return r.sockets(listen, "/proc/net/tcp", "/proc/net/tcp6")
}

// sockets lists those in one state, with their processes.
func (r *run) sockets(state, ip4, ip6 string) ([]listening, error) {
	var all []listening
	for _, name := range []string{ip4, ip6} {
		text, err := os.ReadFile(r.path(name))
		if errors.Is(err, os.ErrNotExist) && name == ip6 {
			continue // no IPv6
		}
		if err != nil {
			return nil, fmt.Errorf("read the sockets: %w", err)
		}
		for _, s := range parseSockets(string(text), state) {
			all = append(all, listening{socket: s})
		}
	}
	owners := r.owners()
	for i := range all {
		for _, pid := range owners[all[i].inode] {
			all[i].holders = append(all[i].holders, r.process(pid))
		}
	}
	return all, nil
}

// Established counts the TCP connections of this network namespace whose local end is wanted.
func Established(wanted func(local netip.AddrPort) bool) (int, error) {
	n := 0
	for _, name := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		text, err := os.ReadFile(name)
		if errors.Is(err, os.ErrNotExist) && name == "/proc/net/tcp6" {
			continue // no IPv6
		}
		if err != nil {
			return 0, fmt.Errorf("read the connections: %w", err)
		}
		for _, s := range parseSockets(string(text), established) {
			if wanted(netip.AddrPortFrom(s.address.Addr().Unmap(), s.address.Port())) {
				n++
			}
		}
	}
	return n, nil
}

// owners maps the inodes of sockets to the processes that hold them, in order.
func (r *run) owners() map[uint64][]int {
	owners := map[uint64][]int{}
	all, _ := r.procFS().All() // without /proc, the owners stay unknown
	for _, p := range all {
		inodes, _ := p.SocketInodes() // only root can read the sockets of other users
		for _, inode := range inodes {
			if !slices.Contains(owners[inode], p.PID) {
				owners[inode] = append(owners[inode], p.PID)
			}
		}
	}
	return owners
}

// procFS returns the proc file system of the host that is being checked.
func (r *run) procFS() process.FS { return process.FS(r.path("/proc")) }

// unknownProcess is the name of one whose name cannot be read.
const unknownProcess = "a process"

// process reads what is known of one; what cannot be read stays empty.
func (r *run) process(pid int) holder {
	p := r.procFS().ByPID(pid)
	commandLine, _ := p.CommandLine()
	h := holder{pid: pid, name: cmp.Or(p.Name(), unknownProcess), line: commandLine + " "}
	for _, cgroup := range p.Cgroups() {
		if base := filepath.Base(cgroup); strings.HasSuffix(base, ".service") && !strings.HasPrefix(base, "user@") {
			h.unit = base
		}
	}
	return h
}

// holderOf gives who keeps a from being bound, or nil. Another's counts before our own.
func holderOf(a netip.AddrPort, all []listening, ours func(commandLine string) bool) *holder {
	var found *holder
	for _, l := range all {
		if !conflict(a, l.address) {
			continue
		}
		h := holder{}
		if len(l.holders) > 0 {
			h = l.holders[0]
		}
		h.ours = slices.ContainsFunc(l.holders, func(h holder) bool { return ours(h.line) })
		if found == nil || found.ours {
			found = &h
		}
	}
	return found
}

// conflict reports whether a socket on have prevents one on want. An IPv6 wildcard may also cover IPv4, unless it has IPV6_V6ONLY, which /proc
// does not show. nginx sets that option, and its own sockets are not counted.
func conflict(want, have netip.AddrPort) bool {
	if want.Port() != have.Port() {
		return false
	}
	w := want.Addr().Unmap()
	h := have.Addr()
	if w.Is4() && h.Is6() {
		return h.IsUnspecified() || h.Unmap() == w
	}
	if w.Is4() != h.Is4() {
		return false
	}
	return w == h || w.IsUnspecified() || h.IsUnspecified()
}
