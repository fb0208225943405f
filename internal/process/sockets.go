package process

import (
	"bufio"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"
)

// For another user's process, this needs privileges.
func (p Process) SocketInodes() ([]uint64, error) {
	targets, err := read(p, procfs.Proc.FileDescriptorTargets)
	var inodes []uint64
	for _, target := range targets {
		number, isSocket := strings.CutPrefix(target, "socket:[") // for example "socket:[4001]"
		if !isSocket {
			continue
		}
		if inode, err := strconv.ParseUint(strings.TrimSuffix(number, "]"), 10, 64); err == nil {
			inodes = append(inodes, inode)
		}
	}
	return inodes, err
}

func (p Process) HasAnySocket(inodes ...uint64) bool {
	open, _ := p.SocketInodes()
	return slices.ContainsFunc(open, func(inode uint64) bool { return slices.Contains(inodes, inode) })
}

// UnixListeners returns the inodes of the Unix sockets that listen on a path, even if the socket file has been deleted.
// It does not use the library procfs, which rejects the whole table as soon as any program has a socket with a line break in its name.
func UnixListeners(path string) ([]uint64, error) {
	table, err := os.ReadFile("/proc/net/unix")
	if err != nil {
		return nil, fmt.Errorf("list unix sockets: %w", err)
	}
	const flagsColumn, inodeColumn, pathColumn = 3, 6, 7
	const listening = "00010000" // the kernel's flag __SO_ACCEPTCON
	var inodes []uint64
	for line := range strings.Lines(string(table)) {
		fields := strings.Fields(line)
		isBoundToPath := len(fields) == pathColumn+1 && fields[pathColumn] == path // A socket without a name has no path column.
		if !isBoundToPath || fields[flagsColumn] != listening {
			continue
		}
		if inode, err := strconv.ParseUint(fields[inodeColumn], 10, 64); err == nil {
			inodes = append(inodes, inode)
		}
	}
	return inodes, nil
}

// Socket is a TCP or UDP socket.
type Socket struct {
	Local, Remote netip.AddrPort
	State         string
	Inode         uint64
}

// The values of Socket.State are the kernel's hexadecimal codes (include/net/tcp_states.h).
const (
	TCPEstablished = "01"
	TCPTimeWait    = "06"
	TCPListen      = "0A"
	UDPUnconnected = "07" // accepts packets from any sender
)

// VisitTCPSockets calls visit for the sockets of both IP families in this network namespace, until it returns false.
func VisitTCPSockets(visit func(Socket) bool) error {
	ipv4, err := os.Open("/proc/net/tcp")
	if err != nil {
		return fmt.Errorf("list TCP sockets: %w", err)
	}
	defer func() { _ = ipv4.Close() }() // nothing was written
	var tables io.Reader = ipv4
	if ipv6, err := os.Open("/proc/net/tcp6"); err == nil {
		defer func() { _ = ipv6.Close() }()
		tables = io.MultiReader(ipv4, ipv6)
	} else if !errors.Is(err, os.ErrNotExist) { // The file is missing if IPv6 is off.
		return fmt.Errorf("list TCP sockets: %w", err)
	}
	ScanSockets(tables)(visit)
	return nil
}

// ScanSockets reads a table such as /proc/net/tcp or /proc/net/udp6 line by line, and skips lines that it cannot parse.
// It does not use the library procfs, which would keep all sockets of a busy host in memory at once.
func ScanSockets(table io.Reader) iter.Seq[Socket] {
	const localColumn, remoteColumn, stateColumn, inodeColumn = 1, 2, 3, 9
	return func(yield func(Socket) bool) {
		for lines := bufio.NewScanner(table); lines.Scan(); {
			fields := strings.Fields(lines.Text())
			if len(fields) <= inodeColumn {
				continue
			}
			local := parseSocketAddress(fields[localColumn])
			inode, err := strconv.ParseUint(fields[inodeColumn], 10, 64)
			if err != nil || !local.IsValid() {
				continue
			}
			if !yield(Socket{Local: local, Remote: parseSocketAddress(fields[remoteColumn]), State: fields[stateColumn], Inode: inode}) {
				return
			}
		}
	}
}

// parseSocketAddress reads the kernel's notation, in which each 32-bit word is in host byte order: "0100007F:0050" is 127.0.0.1:80.
func parseSocketAddress(text string) netip.AddrPort {
	addressText, portText, _ := strings.Cut(text, ":")
	raw, addressErr := hex.DecodeString(addressText)
	port, portErr := strconv.ParseUint(portText, 16, 16)
	if addressErr != nil || portErr != nil {
		return netip.AddrPort{}
	}
	for word := raw; len(word) >= 4; word = word[4:] {
		binary.NativeEndian.PutUint32(word, binary.BigEndian.Uint32(word))
	}
	address, _ := netip.AddrFromSlice(raw)
	return netip.AddrPortFrom(address, uint16(port))
}
