package doctor

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"headgate/config"
	"headgate/sync/assemble"
	"headgate/sync/nginx/nginxproc"
)

func (r *checker) checkListeners(context.Context) {
	openSockets, err := r.listeningSockets()
	if err != nil {
		r.warn("cannot list the ports in use: %v", err)
	}
	addresses := slices.Concat(r.Config.Listeners.HTTP, r.Config.Listeners.HTTPS)
	var free, ours []string
	for _, address := range addresses {
		err := r.Host.Bind(address)
		portOwner := holderOf(address, openSockets, r.isOwnProxy)
		inUse := errors.Is(err, unix.EADDRINUSE)
		// If this user may not bind a low port, checkPrivilegedPorts reports that. The port then counts as free unless it has a known owner.
		needsPrivilege := errors.Is(err, unix.EACCES)
		switch {
		case err == nil, needsPrivilege && portOwner == nil:
			free = append(free, address.String())
		case !inUse && !needsPrivilege:
			r.reportBindError(address, err)
		case portOwner == nil:
			r.reportPortInUse(address, holder{})
		case portOwner.ours:
			ours = append(ours, address.String())
		default:
			r.reportPortInUse(address, *portOwner)
		}
	}
	if len(free) > 0 {
		r.ok("free: %s", strings.Join(free, ", "))
	}
	if len(ours) > 0 {
		r.ok("held by our own proxy: %s", strings.Join(ours, ", "))
	}
	r.checkHTTP3Ports()
	r.checkPrivilegedPorts(addresses)
}

func (r *checker) reportBindError(address netip.AddrPort, err error) {
	switch {
	case errors.Is(err, unix.EADDRNOTAVAIL):
		r.fail("%s: no interface has the address %s", address, address.Addr()).
			fix(fmt.Sprintf("ip address add %s dev INTERFACE, or write another address in listeners", address.Addr()))
	case errors.Is(err, unix.EAFNOSUPPORT):
		r.fail("%s: this kernel has no IPv6", address).fix("remove it from listeners")
	default:
		r.fail("%s: %v", address, err).fix("write another address in listeners")
	}
}

func (r *checker) reportPortInUse(address netip.AddrPort, h holder) {
	switch {
	case h.pid == 0:
		r.reportUnknownPortOwner(address)
	case h.unit != "":
		r.fail("%s is taken by %s (PID %d, unit %s)", address, h.name, h.pid, h.unit).fix("systemctl disable --now " + h.unit)
	default:
		r.fail("%s is taken by %s (PID %d)", address, h.name, h.pid).fix(fmt.Sprintf("kill %d, or write another port in listeners", h.pid))
	}
}

// reportUnknownPortOwner handles a port whose process this user cannot see in /proc. The kernel still tells every user which systemd
// unit owns a socket.
func (r *checker) reportUnknownPortOwner(address netip.AddrPort) {
	h, ok := nginxproc.HolderOf(address)
	if r.Host.Root != "" || !ok { // Root is set only in tests, which must not report the real host's processes.
		r.fail("%s is taken by another process", address).fix("run headgate check as root to see which process")
		return
	}
	r.fail("%s is taken by %s", address, h).fix(h.Remedy())
}

// bindTCP tests whether a socket with nginx's options can bind to the address. It never listens, so it cannot accept a real client.
func bindTCP(address netip.AddrPort) (err error) {
	family := unix.AF_INET
	var sockaddr unix.Sockaddr = &unix.SockaddrInet4{Port: int(address.Port()), Addr: ipv4BytesOrZero(address.Addr())}
	if address.Addr().Is6() {
		family = unix.AF_INET6
		sockaddr = &unix.SockaddrInet6{Port: int(address.Port()), Addr: address.Addr().As16()}
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("make a socket: %w", err)
	}
	defer func() { err = errors.Join(err, unix.Close(fd)) }()
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err != nil {
		return fmt.Errorf("prepare a socket: %w", err)
	}
	if family == unix.AF_INET6 {
		if err := unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 1); err != nil {
			return fmt.Errorf("prepare a socket: %w", err)
		}
	}
	return unix.Bind(fd, sockaddr)
}

// ipv4BytesOrZero is like As4, but does not panic for an IPv6 address.
func ipv4BytesOrZero(a netip.Addr) [4]byte {
	if a.Unmap().Is4() {
		return a.Unmap().As4()
	}
	return [4]byte{}
}

// checkPrivilegedPorts checks that this user may bind low ports, such as 80. That matters if the daemon starts nginx, because nginx then
// inherits the daemon's privileges. With proxy.mode external, systemd starts nginx, so this user's lack of privileges is only a warning.
func (r *checker) checkPrivilegedPorts(addresses []netip.AddrPort) {
	firstUnprivileged := 1024
	text, _ := r.procFS().Sysctl("net/ipv4/ip_unprivileged_port_start") // Without the setting, the default applies.
	if n, err := strconv.Atoi(text); err == nil {
		firstUnprivileged = n
	}
	var privileged []string
	for _, address := range addresses {
		if int(address.Port()) < firstUnprivileged {
			privileged = append(privileged, strconv.Itoa(int(address.Port())))
		}
	}
	slices.Sort(privileged)
	privileged = slices.Compact(privileged)
	switch {
	case len(privileged) == 0:
	case r.Host.UID == 0 || r.hasBindCapability():
		r.ok("ports below %d (%s) can be opened", firstUnprivileged, strings.Join(privileged, ", "))
	case r.Config.Proxy.Mode == config.External:
		r.warn("ports below %d (%s) need root or CAP_NET_BIND_SERVICE in the proxy's unit, and this user cannot check that unit",
			firstUnprivileged, strings.Join(privileged, ", ")).
			fix("run headgate check as root")
	default:
		r.fail("ports below %d (%s) need root or CAP_NET_BIND_SERVICE, and this user (UID %d) has neither", firstUnprivileged,
			strings.Join(privileged, ", "), r.Host.UID).
			fix("run headgate as root, or write ports from " + strconv.Itoa(firstUnprivileged) + " upwards in listeners")
	}
}

func (r *checker) hasBindCapability() bool {
	status, err := r.procFS().Self().Status()
	return err == nil && status.CapEff&(1<<unix.CAP_NET_BIND_SERVICE) != 0
}

func (r *checker) isOwnProxy(commandLine string) bool {
	return strings.Contains(commandLine, " -c "+assemble.PathsOf(r.Config).Conf+" ")
}
