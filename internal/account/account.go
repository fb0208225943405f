// Package account runs parts of a command with the permissions of another user.
//
// Most headgate commands are run by root, but nginx and the folders of the daemon and the proxy belong to unprivileged users. An
// attacker who controls such a user must not gain root by planting a file or a symlink. Root therefore reads these files, and runs
// nginx, as their owner.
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

// The packaged systemd units run the daemon and nginx as these users. Each user has a group of the same name.
const (
	Daemon = "headgate"
	Proxy  = "headgate-proxy"
)

// Account is a Unix user with its numeric IDs.
type Account struct {
	Name     string
	UID, GID int
	Groups   []uint32
}

// Find looks up a user in etc/passwd and etc/group under the directory root, where "" means "/". ok is false if there is no such user.
func Find(root, name string) (a Account, ok bool) {
	return find(root, func(user string, _ int) bool { return user == name })
}

// Owner returns the owner of the first folder that does not belong to root. ok is false if every folder is root's or is missing.
func Owner(folders ...string) (a Account, ok bool) {
	for _, folder := range folders {
		var stat unix.Stat_t
		if err := unix.Stat(folder, &stat); err != nil || stat.Uid == 0 {
			continue
		}
		if a, ok := find("", func(_ string, uid int) bool { return uid == int(stat.Uid) }); ok {
			return a, true
		}
		// The owner has no entry in /etc/passwd, so use the folder's numeric IDs.
		return Account{Name: strconv.Itoa(int(stat.Uid)), UID: int(stat.Uid), GID: int(stat.Gid)}, true
	}
	return Account{}, false
}

// ForFolders returns the user to which root must switch before it works in headgate's folders. A user who owns the folders controls the
// programs and modules in them, so root must not execute those. There are three cases:
//   - The folders belong to one of the package's users, Daemon or Proxy. The target is then unitUser, the user of the systemd unit that
//     normally does the work. If unitUser is "" or does not exist, the target is the owner.
//   - All folders belong to one other user, such as a developer who runs headgate by hand. That user is the target.
//   - Otherwise mustSwitch is false, and the process should stay root.
func ForFolders(unitUser string, folders ...string) (target Account, mustSwitch bool) {
	target, mustSwitch = Owner(folders...)
	if isPackagedUser := target.Name == Daemon || target.Name == Proxy; isPackagedUser {
		if unitAccount, found := Find("", unitUser); found {
			target = unitAccount
		}
		return target, mustSwitch
	}
	// Switch to any other user only if that user owns all the folders. If the owners differ, only root can use them all.
	for _, folder := range folders {
		owner, hasNonRootOwner := Owner(folder)
		belongsToTarget := hasNonRootOwner && owner.UID == target.UID
		if !belongsToTarget {
			return target, false
		}
	}
	return target, mustSwitch
}

func find(root string, wanted func(name string, uid int) bool) (a Account, ok bool) {
	const nameColumn, uidColumn, gidColumn = 0, 2, 3 // A line of passwd is "name:password:UID:GID:...".
	for _, fields := range readColonFile(filepath.Join("/", root, "etc/passwd")) {
		uid, uidErr := strconv.Atoi(fields[uidColumn])
		gid, gidErr := strconv.Atoi(fields[gidColumn])
		if errors.Join(uidErr, gidErr) == nil && wanted(fields[nameColumn], uid) {
			a = Account{Name: fields[nameColumn], UID: uid, GID: gid}
			ok = true
			break
		}
	}
	if !ok {
		return a, false
	}
	const groupIDColumn, membersColumn = 2, 3 // A line of group is "name:password:GID:members".
	for _, fields := range readColonFile(filepath.Join("/", root, "etc/group")) {
		groupID, err := strconv.ParseUint(fields[groupIDColumn], 10, 32)
		if err == nil && slices.Contains(strings.Split(fields[membersColumn], ","), a.Name) {
			a.Groups = append(a.Groups, uint32(groupID))
		}
	}
	return a, true
}

func readColonFile(name string) [][]string {
	const minFields = 4
	text, err := os.ReadFile(name) // only the passwd and group files are read
	if err != nil {
		return nil
	}
	var rows [][]string
	for line := range strings.Lines(string(text)) {
		if fields := strings.Split(strings.TrimSpace(line), ":"); len(fields) >= minFields {
			rows = append(rows, fields)
		}
	}
	return rows
}

func (a Account) Credential() *syscall.Credential {
	return &syscall.Credential{Uid: uint32(a.UID), Gid: uint32(a.GID), Groups: a.Groups} // user and group IDs fit in 32 bits
}

// WithFileAccess runs f with the account's file permissions instead of root's (see "Effect of user ID changes on capabilities" in
// capabilities(7)). Only root may call it. The change applies to one thread, so f must not access files from other goroutines.
func (a Account) WithFileAccess(f func() error) error {
	result := make(chan error)
	go func() {
		// The thread is never unlocked, so Go discards it when this goroutine ends, and no other code runs with the changed user.
		// Functions such as syscall.Setuid are unsuitable, because they change all threads.
		runtime.LockOSThread()
		err := a.setThreadGroups()
		if err == nil {
			err = errors.Join(unix.Setfsgid(a.GID), unix.Setfsuid(a.UID))
		}
		if err == nil {
			err = f()
		} else {
			err = fmt.Errorf("access files as user %s: %w", a.Name, err)
		}
		result <- err
	}()
	return <-result
}

// AsOwner runs read with the file permissions of the folders' owner (see Owner), if this process is root and the owner is not.
// This keeps a symlink that the owner has planted from exposing a file that only root may read.
func AsOwner(read func() error, folders ...string) error {
	if os.Geteuid() != 0 {
		return read()
	}
	owner, found := Owner(folders...)
	if !found {
		return read()
	}
	return owner.WithFileAccess(read)
}

// ReadFile refuses anything but a regular file, because a pipe would block.
func (a Account) ReadFile(path string) (text []byte, err error) {
	err = a.WithFileAccess(func() error {
		text, err = readRegular(path)
		return err
	})
	return text, err
}

// ReadAsFolderOwner reads a regular file. If this process is root, it uses the permissions of the owner of the file's folder.
func ReadAsFolderOwner(path string) (text []byte, err error) {
	err = AsOwner(func() error {
		text, err = readRegular(path)
		return err
	}, filepath.Dir(path))
	return text, err
}

func readRegular(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0) // O_NONBLOCK keeps the call from hanging on a FIFO.
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // nothing was written, so the error does not matter
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() {
		return nil, &fs.PathError{Op: "read", Path: path, Err: errors.New("not a regular file")}
	}
	return io.ReadAll(f)
}

// ShareNewFiles makes the files that this process creates readable for the account's group, until restore is called.
// It changes the effective group and the umask of the process. Only root may call it.
func (a Account) ShareNewFiles() (restore func(), err error) {
	const keepRealGID = -1
	previousGID := os.Getegid()
	previousUmask := syscall.Umask(umask)
	restore = func() {
		_ = syscall.Setregid(keepRealGID, previousGID) // root may always switch back
		syscall.Umask(previousUmask)
	}
	if err := syscall.Setregid(keepRealGID, a.GID); err != nil {
		syscall.Umask(previousUmask)
		return func() {}, fmt.Errorf("switch to the group of user %s: %w", a.Name, err)
	}
	return restore, nil
}

// A raw system call leaves the other threads unchanged.
func (a Account) setThreadGroups() error {
	var first *uint32
	if len(a.Groups) > 0 {
		first = &a.Groups[0]
	}
	if _, _, errno := unix.RawSyscall(unix.SYS_SETGROUPS, uintptr(len(a.Groups)), uintptr(unsafe.Pointer(first)), 0); errno != 0 {
		return fmt.Errorf("switch to the supplementary groups of user %s: %w", a.Name, errno)
	}
	return nil
}
