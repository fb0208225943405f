package doctor

import (
	"errors"

	"golang.org/x/sys/unix"
)

// checkHTTP3Ports checks that the UDP ports of the HTTPS listeners are free for HTTP/3. Another program can use a UDP port even if the
// TCP port with the same number is free.
func (r *checker) checkHTTP3Ports() {
	if !r.Config.Listeners.HTTP3 {
		return
	}
	udpSockets, err := r.readSockets(unconnected, "/proc/net/udp", "/proc/net/udp6")
	if err != nil {
		r.warn("", "cannot list the UDP ports in use: %v", err)
	}
	for _, address := range r.Config.Listeners.HTTPS {
		if !errors.Is(r.Host.BindUDP(address), unix.EADDRINUSE) {
			continue // the port is free, or the check of the TCP listener reports the same error
		}
		portOwner := holderOf(address, udpSockets, r.isOwnProxy)
		switch {
		case portOwner != nil && portOwner.ours: // headgate's own nginx has the port
		case portOwner != nil && portOwner.pid != 0: // The PID is 0 if this user cannot see the process.
			r.fail("stop "+portOwner.name+", or write http3: false in listeners", "UDP port %s is taken by %s (PID %d), and HTTP/3 needs it",
				address, portOwner.name, portOwner.pid)
		case r.Host.UID == 0: // other users cannot see the owner, which may be headgate's nginx
			r.fail("stop it (ss -lunp), or write http3: false in listeners", "UDP port %s is taken by another process, and HTTP/3 needs it", address)
		}
	}
}
