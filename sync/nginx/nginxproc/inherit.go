package nginxproc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// listeners are the listening sockets of workers whose master is gone. A new master inherits them, so that no connection is refused between
// the old workers and the new ones; without this the gap measured 20–60 ms. As in a binary upgrade, the variable NGINX lists the descriptors
// (https://nginx.org/en/docs/control.html#upgrade).
type listeners struct {
	files  []*os.File
	from   []process // the workers that they were copied from
	master process   // the master of those workers if it still runs, as in replaceManaged
}

// firstExtra is the number of the first descriptor of os/exec.Cmd.ExtraFiles in the child.
const firstExtra = 3

// inherit copies the listening sockets of orphaned workers. That needs Linux 5.6 and the right to trace them. Otherwise it returns none, and
// the new master binds the addresses itself.
func (p *Proxy) inherit() listeners {
	lost, err := p.findOrphans()
	if err != nil {
		return listeners{}
	}
	// The youngest first: should two listen on one unix path, the younger bound it last.
	slices.SortFunc(lost, func(a, b process) int { return cmp.Compare(b.started, a.started) })
	all := listeners{from: lost}
	seen := make(map[string]bool)
	for _, o := range lost {
		if err := all.takeFrom(o, seen); err != nil {
			p.cfg.Log.Warn("listeners of workers whose master is gone cannot be taken over: connections will be refused for a moment", "err", err)
			all.close()
			return listeners{}
		}
	}
	return all
}

// takeFrom copies o's listening sockets: one TCP socket for each address, and all UDP sockets. Each UDP socket belongs to one worker, and the
// kernel keeps delivering packets to it while a departing worker has it open.
func (l *listeners) takeFrom(o process, seen map[string]bool) error {
	dir := filepath.Join("/proc", strconv.Itoa(o.pid), "fd")
	entries, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil // it has ended meanwhile
	}
	if err != nil {
		return fmt.Errorf("list the descriptors of process %d: %w", o.pid, err)
	}
	pidfd, err := unix.PidfdOpen(o.pid, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("open process %d: %w", o.pid, err)
	}
	defer func() { _ = unix.Close(pidfd) }() // nothing was written
	for _, e := range entries {
		link, err := os.Readlink(filepath.Join(dir, e.Name()))
		fd, numErr := strconv.Atoi(e.Name())
		if err != nil || numErr != nil || !strings.HasPrefix(link, "socket:") {
			continue
		}
		copied, err := unix.PidfdGetfd(pidfd, fd, 0)
		if errors.Is(err, unix.EBADF) || errors.Is(err, unix.ESRCH) {
			continue // closed meanwhile
		}
		if err != nil {
			return fmt.Errorf("copy descriptor %d of process %d: %w", fd, o.pid, err)
		}
		address := listensOn(copied)
		if address == "" && isUDPListener(copied) {
			address = "udp " + link
		}
		socket, isUnix := strings.CutPrefix(address, "unix:")
		// nginx would not recreate the file of an inherited socket.
		if address == "" || seen[address] || (isUnix && removed(socket)) {
			_ = unix.Close(copied)
			continue
		}
		seen[address] = true
		// The file description is shared with a worker that still accepts, so it must stay non-blocking. os.File does not change that.
		l.files = append(l.files, os.NewFile(uintptr(copied), address)) //nolint:gosec // a descriptor
	}
	return nil
}

// listensOn is the address of a listening socket; "" for any other.
func listensOn(fd int) string {
	accepting, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ACCEPTCONN)
	if err != nil || accepting == 0 {
		return ""
	}
	address, err := unix.Getsockname(fd)
	if err != nil {
		return ""
	}
	switch a := address.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port)).String() //nolint:gosec // a port
	case *unix.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(a.Addr), uint16(a.Port)).String() //nolint:gosec // a port
	case *unix.SockaddrUnix:
		return "unix:" + a.Name
	}
	return ""
}

// isUDPListener reports whether fd is a bound but unconnected UDP socket, as a QUIC listener is.
func isUDPListener(fd int) bool {
	kind, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
	if err != nil || kind != unix.SOCK_DGRAM {
		return false
	}
	local, err := unix.Getsockname(fd)
	if err != nil {
		return false
	}
	_, connected := unix.Getpeername(fd)
	switch a := local.(type) {
	case *unix.SockaddrInet4:
		return a.Port != 0 && errors.Is(connected, unix.ENOTCONN)
	case *unix.SockaddrInet6:
		return a.Port != 0 && errors.Is(connected, unix.ENOTCONN)
	}
	return false
}

func (l *listeners) none() bool { return len(l.files) == 0 }

// environment is what passes them to nginx.
func (l *listeners) environment() []string {
	if l.none() {
		return nil
	}
	var b strings.Builder
	b.WriteString("NGINX=")
	for i := range l.files {
		b.WriteString(strconv.Itoa(firstExtra+i) + ";")
	}
	return []string{b.String()}
}

// close closes the copies.
func (l *listeners) close() {
	for _, f := range l.files {
		_ = f.Close() // closing twice does no harm
	}
}

// replaceOrphans ends the orphans once the new master has a worker that accepts connections. If it gets none, they go on serving. So do its own
// workers if it dies now.
func (p *Proxy) replaceOrphans(ctx context.Context, logs *logTails, m process, inherited listeners) error {
	var failed error
	err := p.pollMaster(ctx, m, 5*time.Millisecond, func() bool {
		switch {
		case !m.alive():
			failed = errExited
		case gaveUp(logs.text()):
			failed = errGaveUp
		default:
			return accepts(m)
		}
		return true
	})
	if err := errors.Join(failed, err); err != nil {
		return err
	}
	orphans := inherited.from
	if old := inherited.master; old.pid != 0 {
		orphans = append(orphans, children(old.pid)...) // it may have replaced a worker meanwhile
		if err := old.kill(ctx, lastRestart); err != nil {
			return err
		}
	}
	return p.endOrphansIf(ctx, func(o process) bool { return among(orphans, o) })
}
