package statelog

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// fileMode lets only the daemon and nginx's group read the state log, because it contains private keys.
const fileMode = 0o640

func openLog(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if errors.Is(err, unix.EROFS) || errors.Is(err, os.ErrPermission) {
		// Read the file even if it cannot be written. The first write then fails and is reported.
		f, err = os.Open(path)
	}
	if err != nil {
		return nil, fmt.Errorf("open the state log: %w", err)
	}
	return f, nil
}

func (l *Log) setPermissions(f *os.File) error {
	if err := f.Chmod(fileMode); err != nil {
		return fmt.Errorf("set the mode of the state log: %w", err)
	}
	if l.cfg.GID != 0 {
		const keepOwner = -1
		if err := f.Chown(keepOwner, l.cfg.GID); err != nil {
			return fmt.Errorf("change the group of the state log to %d: %w", l.cfg.GID, err)
		}
	}
	return nil
}

// takeLock makes this process the only writer of the log. It locks a separate file, because each compaction replaces the log file.
// The kernel releases the lock when the process exits, even after a crash.
func (l *Log) takeLock() error {
	if l.lock != nil {
		return nil
	}
	path := l.cfg.Path + ".lock"
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("open the lock of the state log: %w", err)
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		if errors.Is(err, unix.EWOULDBLOCK) {
			err = ErrLocked
		}
		return errors.Join(fmt.Errorf("lock %s: %w", path, err), f.Close())
	}
	l.lock = f
	return nil
}

// ReadObjects returns the bodies of the objects whose names begin with prefix, by the rest of the name. It takes no lock and repairs
// nothing, so any process may call it while the daemon writes.
func ReadObjects(path, prefix string) (map[string][]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open the state log: %w", err)
	}
	defer f.Close()
	replayed, err := readLog(f)
	if err != nil {
		return nil, err
	}
	objects := map[string][]byte{}
	for pointer, hash := range replayed.pointers {
		if name, ok := strings.CutPrefix(pointer, prefix); ok {
			if objects[name], err = replayed.bodies[hash].read(f); err != nil {
				return nil, err
			}
		}
	}
	return objects, nil
}
