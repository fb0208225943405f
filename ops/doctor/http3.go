package doctor

import (
	"errors"

	"golang.org/x/sys/unix"
)

// datagrams looks whether the ports of HTTP/3 are free for UDP: another program may have them there alone.
func (r *run) datagrams() {
	if !r.Config.Listeners.HTTP3 {
		return
	}
	held, err := r.sockets(unconnected, "/proc/net/udp", "/proc/net/udp6")
	if err != nil {
		r.warn("", "cannot list the UDP ports in use: %v", err)
	}
	for _, a := range r.Config.Listeners.HTTPS {
		if !errors.Is(r.Host.BindUDP(a), unix.EADDRINUSE) {
			continue // free, or the lines on TCP say why not
		}
		who := holderOf(a, held, r.ours)
		switch {
		case who != nil && who.ours:
		case who != nil && who.pid != 0:
			r.fail("stop "+who.name+", or write http3: false in listeners", "UDP port %s is taken by %s (PID %d), and HTTP/3 needs it", a, who.name, who.pid)
		case r.Host.UID == 0:
			r.fail("stop it (ss -lunp), or write http3: false in listeners", "UDP port %s is taken by another process, and HTTP/3 needs it", a)
		}
	}
}
