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

// socket is an entry of a table such as /proc/net/tcp.
type socket struct {
	address netip.AddrPort
	inode   uint64
}

// ownedSocket is a socket with the processes that have it open. The lowest PID comes first, which for nginx is the master process.
type ownedSocket struct {
	socket
	holders []holder
}

// holder describes a process that has a socket open. The zero value is an unknown process.
type holder struct {
	pid         int
	name        string
	unit        string // its systemd service, or ""
	commandLine string // with a space after every word, including the last
	ours        bool   // the socket belongs to headgate
}

func parseSockets(text, wantedState string) []socket {
	var all []socket
	// The kernel writes the file page by page, and repeats sockets if others are opened meanwhile.
	seen := map[process.Socket]bool{}
	for s := range process.ScanSockets(strings.NewReader(text)) {
		if s.State == wantedState && !seen[s] {
			seen[s] = true
			all = append(all, socket{s.Local, s.Inode})
		}
	}
	return all
}

func (r *checker) listeningSockets() ([]ownedSocket, error) {
	return r.readSockets(process.TCPListen, "/proc/net/tcp", "/proc/net/tcp6")
}

func (r *checker) readSockets(state, ipv4Table, ipv6Table string) ([]ownedSocket, error) {
	var all []ownedSocket
	for _, name := range []string{ipv4Table, ipv6Table} {
		text, err := os.ReadFile(r.systemPath(name))
		if errors.Is(err, os.ErrNotExist) && name == ipv6Table {
			continue // no IPv6
		}
		if err != nil {
			return nil, fmt.Errorf("read the sockets: %w", err)
		}
		for _, s := range parseSockets(string(text), state) {
			all = append(all, ownedSocket{socket: s})
		}
	}
	owners := r.pidsBySocket()
	for i := range all {
		for _, pid := range owners[all[i].inode] {
			all[i].holders = append(all[i].holders, r.describeProcess(pid))
		}
	}
	return all, nil
}

func (r *checker) pidsBySocket() map[uint64][]int {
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

func (r *checker) procFS() process.FS { return process.FS(r.systemPath("/proc")) }

const unknownProcess = "a process"

func (r *checker) describeProcess(pid int) holder {
	p := r.procFS().ByPID(pid)
	commandLine, _ := p.CommandLine()
	h := holder{pid: pid, name: cmp.Or(p.Name(), unknownProcess), commandLine: commandLine + " "}
	for _, cgroup := range p.Cgroups() {
		// Skip user@UID.service, the manager of a user's session, because it does not identify the program.
		if base := filepath.Base(cgroup); strings.HasSuffix(base, ".service") && !strings.HasPrefix(base, "user@") {
			h.unit = base
		}
	}
	return h
}

// isHeadgate recognizes headgate's processes by their command lines.
func holderOf(address netip.AddrPort, all []ownedSocket, isHeadgate func(commandLine string) bool) *holder {
	var found *holder
	for _, sock := range all {
		if !addressesConflict(address, sock.address) {
			continue
		}
		h := holder{}
		if len(sock.holders) > 0 {
			h = sock.holders[0]
		}
		h.ours = slices.ContainsFunc(sock.holders, func(h holder) bool { return isHeadgate(h.commandLine) })
		if found == nil || found.ours {
			found = &h
		}
	}
	return found
}

// addressesConflict reports whether a socket on the existing address prevents binding to toBind.
//
// A socket on :: covers IPv4 too, unless it has the option IPV6_V6ONLY. /proc does not show that option, so the function assumes that it is
// off. nginx turns it on, so its socket on [::]:80 wrongly seems to block 0.0.0.0:80. That does no harm, because headgate's own sockets
// are never reported as conflicts.
func addressesConflict(toBind, existing netip.AddrPort) bool {
	if toBind.Port() != existing.Port() {
		return false
	}
	ipToBind := toBind.Addr().Unmap()
	existingIP := existing.Addr()
	if ipToBind.Is4() && existingIP.Is6() {
		return existingIP.IsUnspecified() || existingIP.Unmap() == ipToBind
	}
	if ipToBind.Is4() != existingIP.Is4() {
		return false
	}
	return ipToBind == existingIP || ipToBind.IsUnspecified() || existingIP.IsUnspecified()
}
