package folderwatch

import (
	"errors"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// HasWriter reports whether any process has the file open for writing. It finds out by requesting a read lease, which the kernel grants
// only if there is no writer (fcntl(2)). Only root and the file's owner may request a lease. known is false if the kernel gives no reliable
// result.
func HasWriter(opened *os.File) (hasWriter, known bool) {
	fd := opened.Fd()
	_, err := unix.FcntlInt(fd, unix.F_SETLEASE, unix.F_RDLCK)
	if err == nil {
		_, _ = unix.FcntlInt(fd, unix.F_SETLEASE, unix.F_UNLCK) // Ignore errors: closing the file also ends the lease.
		return false, true
	}
	if !errors.Is(err, unix.EAGAIN) {
		return false, false
	}
	// EAGAIN means that the kernel has refused the lease. That proves a writer only on a local file system, because network file systems also
	// refuse leases for other reasons.
	local := []uint32{unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC, unix.OVERLAYFS_SUPER_MAGIC}
	var system unix.Statfs_t
	err = unix.Fstatfs(int(fd), &system)
	if err == nil && slices.Contains(local, uint32(system.Type)) {
		return true, true
	}
	return false, false
}

// ChangeTime returns when a file's content or metadata last changed. Unlike the modification time, a program cannot set it.
func ChangeTime(stat *syscall.Stat_t) time.Time { return time.Unix(stat.Ctim.Unix()) }
