package relay

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"headgate/internal/socket"
)

// folder is the descriptors of the lock and the two unix sockets. They stay open during an upgrade, so that callers wait and no
// second process starts.
type folder struct {
	Lock    int `json:"Lock"`
	Control int `json:"Control"`
	Intake  int `json:"Intake"`
}

// open takes the lock, and opens the sockets that the folder lacks.
func (f folder) open(dir string) (folder, error) {
	lock, err := socket.Claim(filepath.Join(dir, lockFile))
	if err != nil {
		return folder{}, err
	}
	var errs [4]error
	f.Lock, errs[0] = unix.FcntlInt(lock.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	f.Intake, errs[1] = listenUnix(filepath.Join(dir, passthroughSocket), unix.SOCK_SEQPACKET, f.Intake)
	f.Control, errs[2] = listenUnix(filepath.Join(dir, controlSocket), unix.SOCK_STREAM, f.Control)
	errs[3] = lock.Close()
	return f, errors.Join(errs[:]...)
}

// listenUnix returns kept if callers can still reach it at the path. A restart must repair a socket whose file is gone.
func listenUnix(path string, kind, kept int) (int, error) {
	if kept != noFD {
		name, _ := unix.Getsockname(kept) // nil after an error
		_, err := os.Lstat(path)
		if at, ok := name.(*unix.SockaddrUnix); ok && at.Name == path && err == nil {
			return kept, nil
		}
		closeFD(kept)
	}
	_ = os.Remove(path) // of a dead process; if it stays, bind says so
	fd, err := unix.Socket(unix.AF_UNIX, kind|socketFlags, 0)
	if err == nil {
		err = cmp.Or(unix.Bind(fd, &unix.SockaddrUnix{Name: path}), os.Chmod(path, 0o660), unix.Listen(fd, backlog))
	}
	if err != nil {
		return noFD, fmt.Errorf("listen on %s: %w", path, err)
	}
	return fd, nil
}

// control returns a copy of the control socket, which the caller closes.
func (f folder) control() (net.Listener, error) {
	fd, err := unix.FcntlInt(uintptr(f.Control), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	file := os.NewFile(uintptr(fd), controlSocket)
	l, err := net.FileListener(file)
	return l, errors.Join(err, file.Close())
}
