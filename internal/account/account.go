// Package account runs parts of a command with the rights of another user. Root types most commands, but nginx and the folders of daemon and
// proxy belong to unprivileged users. Whoever compromises one of those must not become root by what they leave there. So root reads those
// files, and runs nginx, as their owner.
package account

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The users that the packaged units run the daemon and nginx as, and their groups.
const (
	Daemon = "headgate"
	Proxy  = "headgate-proxy"
)

// Account is a user of this host, by the numbers that the kernel knows.
type Account struct {
	Name     string
	UID, GID int
	Groups   []uint32 // its supplementary groups
}

// Find looks a user up in the files below root; "" is this host. ok is false where there is none of the name.
func Find(root, name string) (a Account, ok bool) {
	return find(root, func(user string, _ int) bool { return user == name })
}

// Owner returns the owner of the first folder that does not belong to root. ok is false if all do, or do not exist yet.
func Owner(folders ...string) (a Account, ok bool) {
	for _, folder := range folders {
		var stat unix.Stat_t
		if err := unix.Stat(folder, &stat); err != nil || stat.Uid == 0 {
			continue
		}
		if a, ok := find("", func(_ string, uid int) bool { return uid == int(stat.Uid) }); ok {
			return a, true
		}
		return Account{Name: strconv.Itoa(int(stat.Uid)), UID: int(stat.Uid), GID: int(stat.Gid)}, true
	}
	return Account{}, false
}

func find(root string, wanted func(name string, uid int) bool) (a Account, ok bool) {
	const name, number, gid, members = 0, 2, 3, 3 // of passwd(5) and group(5)
	for _, f := range readColonFile(filepath.Join("/", root, "etc/passwd")) {
		uid, uidErr := strconv.Atoi(f[number])
		group, groupErr := strconv.Atoi(f[gid])
		if errors.Join(uidErr, groupErr) == nil && wanted(f[name], uid) {
			a = Account{Name: f[name], UID: uid, GID: group}
			ok = true
			break
		}
	}
	if !ok {
		return a, false
	}
	for _, f := range readColonFile(filepath.Join("/", root, "etc/group")) {
		if n, err := strconv.ParseUint(f[number], 10, 32); err == nil && slices.Contains(strings.Split(f[members], ","), a.Name) {
			a.Groups = append(a.Groups, uint32(n))
		}
	}
	return a, true
}

// readColonFile parses a file like /etc/passwd. It skips lines with fewer than four fields.
func readColonFile(name string) [][]string {
	const least = 4
	text, err := os.ReadFile(name) //nolint:gosec // one of two files of the system
	if err != nil {
		return nil
	}
	var all [][]string
	for line := range strings.Lines(string(text)) {
		if f := strings.Split(strings.TrimSpace(line), ":"); len(f) >= least {
			all = append(all, f)
		}
	}
	return all
}

// Credential is for starting a process as the account.
func (a Account) Credential() *syscall.Credential {
	return &syscall.Credential{Uid: uint32(a.UID), Gid: uint32(a.GID), Groups: a.Groups} //nolint:gosec // numbers of the kernel
}

// Look runs f with the account's rights to files, and with none of root's (capabilities(7), "Effect of user ID changes on
// capabilities"). Only root may. f must not start goroutines that touch files.
func (a Account) Look(f func() error) error {
	answer := make(chan error)
	go func() {
		// Never unlocked, so that the thread with the changed user ends with this goroutine. The standard library's functions would change the
		// whole process.
		runtime.LockOSThread()
		err := a.takeGroups()
		if err == nil {
			err = errors.Join(unix.Setfsgid(a.GID), unix.Setfsuid(a.UID))
		}
		if err == nil {
			err = f()
		} else {
			err = fmt.Errorf("look at files as %s: %w", a.Name, err)
		}
		answer <- err
	}()
	return <-answer
}

// AsOwner runs read with the rights of the folders' owner (see Owner), if this process is root and the owner is not. A link that the owner
// left there must not lead to what only root may read.
func AsOwner(read func() error, folders ...string) error {
	if os.Geteuid() != 0 {
		return read()
	}
	owner, other := Owner(folders...)
	if !other {
		return read()
	}
	return owner.Look(read)
}

// ReadFile reads a regular file with the account's rights. It refuses anything else, such as a pipe that would block.
func (a Account) ReadFile(path string) (text []byte, err error) {
	err = a.Look(func() error {
		text, err = readRegular(path)
		return err
	})
	return text, err
}

// ReadOwned reads a regular file as the owner of its folder may, where this process is root.
func ReadOwned(path string) (text []byte, err error) {
	err = AsOwner(func() error {
		text, err = readRegular(path)
		return err
	}, filepath.Dir(path))
	return text, err
}

func readRegular(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0) //nolint:gosec // the caller's
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // only read from
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() {
		return nil, &fs.PathError{Op: "read", Path: path, Err: errors.New("not a regular file")}
	}
	return io.ReadAll(f)
}

// Share makes the files that this process writes readable for the account's group, until end is called. Only root may call it.
func (a Account) Share() (end func(), err error) {
	group := os.Getegid()
	mask := syscall.Umask(umask)
	end = func() {
		_ = syscall.Setregid(-1, group) // it was allowed a moment ago
		syscall.Umask(mask)
	}
	if err := syscall.Setregid(-1, a.GID); err != nil {
		syscall.Umask(mask)
		return func() {}, fmt.Errorf("take the group of %s: %w", a.Name, err)
	}
	return end, nil
}

// takeGroups gives this thread the account's groups.
func (a Account) takeGroups() error {
	var first *uint32
	if len(a.Groups) > 0 {
		first = &a.Groups[0]
	}
	if _, _, errno := unix.RawSyscall(unix.SYS_SETGROUPS, uintptr(len(a.Groups)), uintptr(unsafe.Pointer(first)), 0); errno != 0 { //nolint:gosec // see Look
		return fmt.Errorf("take the groups of %s: %w", a.Name, errno)
	}
	return nil
}
