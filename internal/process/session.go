package process

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"
)

// SetSessionNiceness sets the niceness, from −20 to 19, of the process's session. With autogroup scheduling (sched(7)), the kernel divides
// CPU time among sessions first. It does nothing if the kernel has no autogroups, or if the process has exited.
func (p Process) SetSessionNiceness(niceness int) error {
	err := os.WriteFile(filepath.Join(string(p.fs), strconv.Itoa(p.PID), "autogroup"), []byte(strconv.Itoa(niceness)), 0)
	// The error depends on the moment at which the process is reaped. If that is during the write, the kernel falls back to the root group,
	// whose weight is fixed, and answers EINVAL.
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH) || errors.Is(err, unix.EINVAL) {
		return nil
	}
	return err
}
