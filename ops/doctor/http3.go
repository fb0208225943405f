package doctor

import (
	"errors"

	"golang.org/x/sys/unix"

	"headgate/internal/process"
)

// Another program can use a UDP port even if the TCP port with the same number is free.
func (r *checker) checkHTTP3Ports() {
	if !r.Config.Listeners.HTTP3 {
		return
	}
	udpSockets, err := r.readSockets(process.UDPUnconnected, "/proc/net/udp", "/proc/net/udp6")
	if err != nil {
		r.warn("cannot list the UDP ports in use: %v", err)
	}
	for _, address := range r.Config.Listeners.HTTPS {
		if !errors.Is(r.Host.BindUDP(address), unix.EADDRINUSE) {
			// The test bind has succeeded, or has failed for a reason that the check of the TCP listener reports too.
			continue
		}
		portOwner := holderOf(address, udpSockets, r.isOwnProxy)
		switch {
		case portOwner != nil && portOwner.ours:
		case portOwner != nil && portOwner.pid != 0:
			r.fail("UDP port %s is taken by %s (PID %d), and HTTP/3 needs it", address, portOwner.name, portOwner.pid).
				fix("stop " + portOwner.name + ", or write http3: false in listeners")
		case r.Host.UID == 0:
			// The owner is unknown. Report that only when running as root: for other users, the invisible owner may be headgate's nginx.
			r.fail("UDP port %s is taken by another process, and HTTP/3 needs it", address).
				fix("stop it (ss -lunp), or write http3: false in listeners")
		}
	}
}
