package nginxproc

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

func (*Proxy) Free(addr netip.AddrPort) bool { return tryBind(addr) == nil }

// Unavailable returns a message that says why nginx cannot listen on a TCP address. The message is empty if the address is free, or if
// nginx already listens on it.
//
// heldByOtherUnit is true if the address belongs to a process in another systemd unit, which will want the address again after a restart.
func (p *Proxy) Unavailable(addr netip.AddrPort) (reason string, heldByOtherUnit bool) {
	reason, _ = p.examinePort(addr)
	if reason == "" {
		return "", false
	}
	// Before reporting a conflict, check a second time. A worker of our own nginx may still hold the port after its master has died. If that
	// worker exits in the middle of the first check, the port's holder cannot be identified, and looks like another program.
	return p.examinePort(addr)
}

func (p *Proxy) examinePort(addr netip.AddrPort) (reason string, heldByOtherUnit bool) {
	err := tryBind(addr)
	switch {
	case err == nil:
		return "", false
	case errors.Is(err, unix.EADDRNOTAVAIL):
		return fmt.Sprintf(
			"this edge host cannot listen on %s while it lacks the address; have the administrator set the sysctl ip_nonlocal_bind to 1",
			addr), false
	case !errors.Is(err, unix.EADDRINUSE):
		return fmt.Sprintf("this edge host cannot listen on %s: %v; write another port", addr, err), false
	}
	conf, _ := os.ReadFile(p.cfg.Conf) // if it is missing, nginx has no sockets
	nginxAddresses := parseListenAddresses(conf)
	sockets, err := listListeningSockets()
	// If the sockets cannot be listed but nginx.conf has the address, assume that nginx is the process that listens on it.
	if err != nil && slices.Contains(nginxAddresses, listenAddress{AddrPort: addr}) {
		return "", false
	}
	i := slices.IndexFunc(sockets, func(s listeningSocket) bool { return s.conflictsWith(listenAddress{AddrPort: addr}) })
	if i < 0 {
		return describeConflict(addr, Holder{}) // no socket was found; an empty Holder stands for an unknown process
	}
	heldAddress := sockets[i].address
	holder := sockets[i].holder()
	heldByOwnNginx := slices.Contains(nginxAddresses, listenAddress{AddrPort: heldAddress}) && p.isOwnNginx(holder)
	if !heldByOwnNginx {
		return describeConflict(addr, holder)
	}
	if heldAddress == addr {
		return "", false
	}
	// nginx listens on an overlapping address, such as the wildcard.
	return fmt.Sprintf("the proxy cannot add %s while it listens on %s; write another port, or give the Gateway an address of its own",
		addr, heldAddress), false
}

// InUse is the counterpart of Unavailable for a TCP address that nginx does not listen on, because the kernel forwards its connections to a
// Service. If another program listens there, InUse returns a message that names that program.
//
// It ignores loopback sockets, because loopback traffic is not forwarded. It also ignores headgate's own processes, which give up the port.
func (p *Proxy) InUse(addr netip.AddrPort) (reason string, heldByOtherUnit bool) {
	if tryBind(addr) == nil {
		return "", false
	}
	sockets, _ := listListeningSockets() // if the sockets cannot be listed, report no conflict
	for _, s := range sockets {
		if s.address.Addr().IsLoopback() || !s.conflictsWith(listenAddress{AddrPort: addr}) {
			continue
		}
		if h := p.otherProgram(s); h != nil {
			if !s.address.Addr().IsUnspecified() {
				addr = s.address
			}
			return describeConflict(addr, *h)
		}
	}
	return "", false
}

const streamUnit = "headgate-stream.service"

// otherProgram returns nil if the socket may belong to nginx or to the stream process.
func (p *Proxy) otherProgram(s listeningSocket) *Holder {
	h := s.holder()
	_, isVisible := inspectProcess(h.PID)
	isInOwnUnit := h.Unit != "" && (h.Unit == p.cfg.Unit || h.Unit == streamUnit)
	if !isVisible && !isInOwnUnit && !p.mayRunHiddenProxy(s.uid) {
		// A socket of the kernel belongs to root and to no process, and its cgroup disappears when the command that created it ends.
		if s.uid == 0 && h.Unit == "" {
			h.Name = "the kernel (a tunnel or NFS, for example) or a process of root"
		}
		return &h
	}
	if p.isOwnNginx(h) || h.mayBeStreamProcess() {
		return nil
	}
	return &h
}

// mayRunHiddenProxy excludes root, because only a daemon of root starts its proxies as root, and it then sees them.
func (p *Proxy) mayRunHiddenProxy(uid uint32) bool {
	if uid == 0 {
		return false
	}
	var controlSocket unix.Stat_t
	isProxyUserUnknown := unix.Stat(p.cfg.Sockets[0], &controlSocket) != nil
	return isProxyUserUnknown || uid == controlSocket.Uid || int(uid) == os.Geteuid()
}

// mayBeStreamProcess does not check the program's name, which can change with an upgrade.
func (h Holder) mayBeStreamProcess() bool {
	// PID is 0 if the process is hidden from this user. If it runs in this process's own systemd unit, assume that it is the TCP proxy.
	hiddenInOwnUnit := h.PID == 0 && h.Unit == unitOf(os.Getpid())
	if hiddenInOwnUnit || h.Unit == streamUnit {
		return true
	}
	holderProcess, ok := inspectProcess(h.PID)
	return ok && strings.Contains(holderProcess.title, " stream run")
}

func describeConflict(addr netip.AddrPort, holder Holder) (reason string, heldByOtherUnit bool) {
	heldByOtherUnit = holder.Unit != "" && holder.Unit != unitOf(os.Getpid())
	return fmt.Sprintf("%s is taken by %s on an edge host; write another port", addr, holder), heldByOtherUnit
}

// tryBind uses the same socket options as nginx. It does not call listen, so it neither receives connections nor blocks another program.
func tryBind(addr netip.AddrPort) error {
	family := unix.AF_INET6
	var address unix.Sockaddr = &unix.SockaddrInet6{Port: int(addr.Port()), Addr: addr.Addr().As16()}
	if addr.Addr().Is4() {
		family = unix.AF_INET
		address = &unix.SockaddrInet4{Port: int(addr.Port()), Addr: addr.Addr().As4()}
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }()
	if family == unix.AF_INET6 {
		err = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 1)
	}
	reuseErr := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
	bindErr := unix.Bind(fd, address)
	return errors.Join(err, reuseErr, bindErr)
}
