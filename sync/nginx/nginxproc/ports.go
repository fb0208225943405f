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

// Free reports whether a new socket could listen on a TCP address.
func (*Proxy) Free(a netip.AddrPort) bool { return tryBind(a) == nil }

// Unavailable returns a message that says why nginx cannot listen on a TCP address. The message is empty if the address is free, or if
// nginx already listens on it. supervised is true if another systemd unit has the address, and so will bind it again after a restart.
func (p *Proxy) Unavailable(a netip.AddrPort) (why string, supervised bool) {
	if why, _ = p.examinePort(a); why == "" {
		return "", false
	}
	// Check a second time. An nginx worker whose master has died looks like another program if it closes its sockets during the check.
	return p.examinePort(a)
}

func (p *Proxy) examinePort(a netip.AddrPort) (why string, supervised bool) {
	switch err := tryBind(a); {
	case err == nil:
		return "", false
	case errors.Is(err, unix.EADDRNOTAVAIL):
		return fmt.Sprintf("this edge host cannot listen on %s while it lacks the address; have the administrator set the sysctl ip_nonlocal_bind to 1", a), false
	case !errors.Is(err, unix.EADDRINUSE):
		return fmt.Sprintf("this edge host cannot listen on %s: %v; write another port", a, err), false
	}
	conf, _ := os.ReadFile(p.cfg.Conf) // if it is missing, nginx has no sockets
	ours := addresses(conf)
	all, err := listening()
	if err != nil && slices.Contains(ours, endpoint{AddrPort: a}) {
		return "", false
	}
	var holder Holder
	if at := slices.IndexFunc(all, func(s listener) bool { return s.excludes(endpoint{AddrPort: a}) }); at >= 0 {
		held := all[at].address
		switch holder = all[at].holder(); {
		case !slices.Contains(ours, endpoint{AddrPort: held}) || !p.isOurs(holder): // another program has the socket
		case held == a: // nginx already listens on this address
			return "", false
		default: // nginx listens on an overlapping address, such as the wildcard
			return fmt.Sprintf("the proxy cannot add %s while it listens on %s; write another port, or give the Gateway an address of its own", a, held), false
		}
	}
	return takenBy(a, holder)
}

// InUse checks a TCP address whose connections headgate wants to forward to a Service. If another program listens there, InUse returns
// a message that names it. It ignores loopback sockets, because loopback traffic is not forwarded. It also ignores headgate's own
// processes, which give up the port.
func (p *Proxy) InUse(a netip.AddrPort) (why string, supervised bool) {
	if tryBind(a) == nil {
		return "", false
	}
	all, _ := listening() // if the sockets cannot be listed, report no conflict
	for _, s := range all {
		if s.address.Addr().Unmap().IsLoopback() || !s.excludes(endpoint{AddrPort: a}) {
			continue
		}
		if h := p.otherProgram(s); h != nil {
			return takenBy(a, *h)
		}
	}
	return "", false
}

// mayBeStreamProcess reports whether the holder may be headgate's TCP proxy, `headgate stream run`.
// It does not check the program's name, which can change with an upgrade.
func (h Holder) isHeadgate() bool {
	if h.PID == 0 && h.Unit == unitOf(os.Getpid()) || h.Unit == "headgate-stream.service" {
		return true
	}
	one, ok := inspect(h.PID)
	return ok && strings.Contains(one.title, " stream run")
}

func takenBy(a netip.AddrPort, holder Holder) (why string, supervised bool) {
	return fmt.Sprintf("%s is taken by %s on an edge host; write another port", a, holder), holder.Unit != "" && holder.Unit != unitOf(os.Getpid())
}

// tryBind binds the address with the same socket options as nginx, and closes it again. It does not call listen, so it neither
// receives connections nor blocks another program.
func tryBind(a netip.AddrPort) error {
	family, address := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Port: int(a.Port()), Addr: a.Addr().As16()})
	if a.Addr().Is4() {
		family, address = unix.AF_INET, &unix.SockaddrInet4{Port: int(a.Port()), Addr: a.Addr().As4()}
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }()
	if family == unix.AF_INET6 {
		err = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 1)
	}
	return errors.Join(err, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1), unix.Bind(fd, address))
}
