package socket

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// Dial connects to the unix socket at path. Root connects as the owner of the socket or its folder, so that this user cannot redirect root, by
// a link, to a socket that is closed to them.
func Dial(ctx context.Context, path string) (net.Conn, error) {
	owner, other := ownerOf(path)
	if !other || unix.Geteuid() != 0 {
		return new(net.Dialer).DialContext(ctx, "unix", path)
	}
	type answer struct {
		conn net.Conn
		err  error
	}
	answers := make(chan answer)
	go func() {
		// Never unlocked: the thread, whose groups have changed, ends with this goroutine.
		runtime.LockOSThread()
		var a answer
		if a.err = become(owner); a.err == nil {
			a.conn, a.err = new(net.Dialer).DialContext(ctx, "unix", path)
		}
		// The thread outlives the answer, and for good if it is the main thread. Calls that change all threads, such as
		// syscall.Setregid, end the process unless every thread may make them.
		_, _, _ = unix.RawSyscall(unix.SYS_SETRESUID, unchanged, 0, unchanged) // allowed: the saved user is root
		answers <- a
	}()
	a := <-answers
	return a.conn, a.err
}

// ownerOf returns the user who controls the path; ok is false if that is only root.
func ownerOf(path string) (owner unix.Stat_t, ok bool) {
	for _, p := range []string{path, filepath.Dir(path)} {
		if unix.Lstat(p, &owner) == nil && owner.Uid != 0 {
			return owner, true
		}
	}
	return owner, false
}

// unchanged is the -1 of setresuid(2).
const unchanged = ^uintptr(0)

// become gives this thread the effective user and group of a file. The functions of the standard library would change the whole process.
func become(owner unix.Stat_t) error {
	for _, call := range []struct {
		name         string
		number, a, b uintptr
	}{
		{"setgroups", unix.SYS_SETGROUPS, 0, 0},
		{"setresgid", unix.SYS_SETRESGID, unchanged, uintptr(owner.Gid)},
		{"setresuid", unix.SYS_SETRESUID, unchanged, uintptr(owner.Uid)},
	} {
		if _, _, errno := unix.RawSyscall(call.number, call.a, call.b, call.a); errno != 0 {
			return fmt.Errorf("connect as user %d: %s: %w", owner.Uid, call.name, errno)
		}
	}
	return nil
}

// Client speaks HTTP to the socket at path, with a connection for each request. timeout bounds a request with its answer; 0 leaves that to its
// context. It follows no redirects, which would let the server choose what is asked.
func Client(path string, timeout time.Duration) *http.Client {
	return &http.Client{Timeout: timeout, CheckRedirect: NoRedirect, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext:       func(ctx context.Context, _, _ string) (net.Conn, error) { return Dial(ctx, path) },
	}}
}

// NoRedirect is for http.Client.CheckRedirect: see Client.
func NoRedirect(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
