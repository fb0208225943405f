package assemble

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// ShareErrorQueue creates the file through which nginx passes on its messages about requests, and replaces a link in its place. The
// proxy's user must be able to write it, but the daemon may not chown (SystemCallFilter=). So the folder protects it, not its mode.
func ShareErrorQueue(path string) error {
	const mode = 0o666
	const flags = os.O_CREATE | os.O_WRONLY | os.O_APPEND | unix.O_NOFOLLOW | unix.O_NONBLOCK // root follows no link of the workers' user
	f, err := os.OpenFile(path, flags, mode)
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, unix.ELOOP) || errors.Is(err, unix.ENXIO) {
		if err := os.Remove(path); err != nil {
			return fmt.Errorf("replace a file of somebody else: %w", err)
		}
		f, err = os.OpenFile(path, flags, mode)
	}
	if err != nil {
		return fmt.Errorf("make the queue of nginx's messages: %w", err)
	}
	err = f.Chmod(mode)
	if info, statErr := f.Stat(); statErr == nil && info.Mode().Perm() == mode {
		err = nil // its owner has done it
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("share the queue of nginx's messages: %w", err)
	}
	return nil
}
