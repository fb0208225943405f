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

// Unavailable says why nginx cannot listen on a TCP address, or "" if it can or does. supervised reports that another
// unit of systemd has the address, and will want it again after a restart.
func (p *Proxy) Unavailable(a netip.AddrPort) (why string, supervised bool) {
	if why, _ = p.examinePort(a); why == "" {
		return "", false
	}
	// A worker without a master looks like another program if it closes its sockets while it is examined.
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
		case !slices.Contains(ours, endpoint{AddrPort: held}) || !p.isOurs(holder):
		case held == a:
			return "", false
		default:
			return fmt.Sprintf("the proxy cannot add %s while it listens on %s; write another port, or give the Gateway an address of its own", a, held), false
		}
	}
	return takenBy(a, holder)
}

// InUse says which program would get the connections to a TCP address that is to be forwarded, or "". Loopback is not forwarded,
// and nginx and the stream process give way.
func (p *Proxy) InUse(a netip.AddrPort) (why string, supervised bool) {
	if tryBind(a) == nil {
		return "", false
	}
	all, _ := listening() // after an error no program is blamed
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

// isHeadgate reports whether the holder may be the stream process. Its name can change with an upgrade.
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

// tryBind binds as nginx does. It does not listen, so it takes no connection and blocks no other program.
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
