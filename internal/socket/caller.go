package socket

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/user"
	"strconv"

	"golang.org/x/sys/unix"
)

// userHeader names the person behind a request. The kernel cannot: root connects as the owner of the socket (see Dial).
const userHeader = "X-Headgate-User"

type (
	connectionKey struct{}
	behalfKey     struct{}
)

func withConnection(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connectionKey{}, c)
}

// OnBehalfOf makes the requests of ctx name who, instead of the user of this process.
func OnBehalfOf(ctx context.Context, who string) context.Context {
	return context.WithValue(ctx, behalfKey{}, who)
}

// Introduce adds the caller's name to a request that may change something.
func Introduce(r *http.Request) {
	if r.Method == http.MethodGet {
		return
	}
	who, given := r.Context().Value(behalfKey{}).(string)
	if !given {
		if who = os.Getenv("SUDO_USER"); who == "" {
			who = userName(strconv.Itoa(os.Getuid()))
		}
	}
	r.Header.Set(userHeader, strconv.QuoteToASCII(who))
}

// Caller names who sent a request to a unix socket of Serve: "headgate (pid 7) for alice". User and PID come from the kernel.
// The part after "for" is the caller's own claim.
func Caller(r *http.Request) string {
	peer := peerOf(r.Context())
	if peer == nil {
		return "unknown"
	}
	name := userName(strconv.FormatUint(uint64(peer.Uid), 10))
	who := fmt.Sprintf("%s (pid %d)", name, peer.Pid)
	if claimed, err := strconv.Unquote(r.Header.Get(userHeader)); err == nil && claimed != name {
		who += fmt.Sprintf(" for %.200s", claimed)
	}
	return who
}

// FromOwner reports whether root or the user of this process has sent a request, and not merely a member of the socket's group.
func FromOwner(r *http.Request) bool {
	peer := peerOf(r.Context())
	return peer != nil && (peer.Uid == 0 || int(peer.Uid) == os.Geteuid())
}

func peerOf(ctx context.Context) (peer *unix.Ucred) {
	conn, ok := ctx.Value(connectionKey{}).(*net.UnixConn)
	if !ok {
		return nil
	}
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // a closed connection has no peer
			if found, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
				peer = found
			}
		})
	}
	return peer
}

func userName(uid string) string {
	if u, err := user.LookupId(uid); err == nil {
		return u.Username
	}
	return "uid " + uid
}
