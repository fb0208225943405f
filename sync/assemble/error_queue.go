package assemble

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// ShareErrorQueue creates the file to which nginx writes its error messages about requests. The Lua code in nginx copies the messages from
// this queue to the real error log, without their query strings.
//
// nginx's user must be able to write the file, but systemd's SystemCallFilter= forbids the daemon to call chown. So the file is
// world-writable, and the permissions of its folder keep other users out.
func ShareErrorQueue(path string) error {
	const mode = 0o666
	// The user of nginx's workers can write to the folder, and so could plant a symlink or a FIFO at this path. O_NOFOLLOW keeps a daemon that
	// runs as root from following the symlink, and O_NONBLOCK keeps it from waiting for a reader of the FIFO.
	const flags = os.O_CREATE | os.O_WRONLY | os.O_APPEND | unix.O_NOFOLLOW | unix.O_NONBLOCK
	f, err := os.OpenFile(path, flags, mode)
	// Replace another user's file, a symlink (ELOOP), or a FIFO or socket (ENXIO).
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, unix.ELOOP) || errors.Is(err, unix.ENXIO) {
		if err := os.Remove(path); err != nil {
			return fmt.Errorf("replace a file that another user owns: %w", err)
		}
		f, err = os.OpenFile(path, flags, mode)
	}
	if err != nil {
		return fmt.Errorf("make the queue of nginx's messages: %w", err)
	}
	err = f.Chmod(mode) // the umask may have removed permissions when the file was created
	if info, statErr := f.Stat(); statErr == nil && info.Mode().Perm() == mode {
		err = nil // Chmod fails on another user's file, but the mode is already right
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("share the queue of nginx's messages: %w", err)
	}
	return nil
}
