package manifests

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"headgate/gateway/snapshot"
)

const (
	// slowWriter is how long a file may be open for writing before that is reported.
	slowWriter = 10 * time.Second
	// truncationLag is how long an empty file must be so, where only events show a writer: the kernel sends them after it has freed the blocks.
	truncationLag = time.Second
	// startGrace is how long after its last write a file may still be written by a program that opened it before headgate started.
	startGrace = 2 * time.Minute
)

// writer says whether a program has a file open for writing.
type writer int

const (
	unknownWriter writer = iota
	noWriter
	activeWriter
)

// writerByLease asks the kernel, which grants a read lease only while nobody has the file open for writing (fcntl(2)). Only root and
// the owner of the file may ask.
func writerByLease(opened *os.File) writer {
	fd := opened.Fd()
	_, err := unix.FcntlInt(fd, unix.F_SETLEASE, unix.F_RDLCK)
	if err == nil {
		_, _ = unix.FcntlInt(fd, unix.F_SETLEASE, unix.F_UNLCK) // it also ends when the file is closed
		return noWriter
	}
	// Network file systems refuse a lease for other reasons, too.
	local := []uint32{unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC, unix.OVERLAYFS_SUPER_MAGIC}
	var system unix.Statfs_t
	if errors.Is(err, unix.EAGAIN) && unix.Fstatfs(int(fd), &system) == nil && slices.Contains(local, uint32(system.Type)) {
		return activeWriter
	}
	return unknownWriter
}

// beingWritten reports whether what was just read of a file may be incomplete.
func (f *folder) beingWritten(path string, known *file, read content) bool {
	switch {
	case read.writer == activeWriter:
		return true
	case f.watch == nil:
		return false // nobody would read it again
	case read.writer == unknownWriter && f.watch.Writing(path):
		return true
	case read.writer == unknownWriter && len(read.text) == 0 && len(known.objects) > 0 && within(time.Now(), read.stamp.changed, truncationLag):
		return true
	}
	// A writer may have finished since the content was read.
	info, err := os.Stat(path)
	return err == nil && stampOf(info) != read.stamp
}

func within(now, then time.Time, limit time.Duration) bool { return now.Sub(then).Abs() < limit }

// postpone leaves a file as it last was, and reports a writer that takes long.
func (f *folder) postpone(name string, known *file, now time.Time) {
	if known.writtenSince.IsZero() {
		known.writtenSince = now
	}
	if known.stable = false; !known.keptUntil.IsZero() {
		known.keptUntil, known.stamp = time.Time{}, stamp{} // the writer is known now
	}
	waited := now.Sub(known.writtenSince)
	// Not every writer sends an event at its end.
	f.lookAgain(max(quiet, waited))
	if waited >= slowWriter || f.watch == nil {
		known.waiting = &snapshot.Fault{Origin: f.origin(name), Message: "the file is not read while a program has it open for writing: " +
			"let the program finish, or end it; what the file last held is still served"}
	} else {
		f.lookAgain(max(quiet, slowWriter-waited))
	}
}

// mayHaveEarlierWriter is true for a file that was written shortly before headgate started, if the kernel does not say whether that has
// ended. A file that was renamed into place has changed since its last write, and is complete.
func mayHaveEarlierWriter(read content, now time.Time) bool {
	return read.writer == unknownWriter && read.stamp.changed.Equal(read.stamp.wrote) && within(now, read.stamp.wrote, startGrace)
}

// keepMissing keeps serving the objects that such a file lacks, until it changes or the time is up. Those that it has take effect at once.
func (f *folder) keepMissing(name string, known *file, r *reading) {
	present := map[identity]bool{}
	for _, o := range r.objects {
		present[o.id] = true
	}
	for _, id := range r.failed {
		present[id] = true
	}
	if r.broken || !slices.ContainsFunc(known.objects, func(o *object) bool { return !present[o.id] }) {
		return
	}
	r.nameless = true
	known.keptUntil = known.stamp.wrote.Add(startGrace)
	known.waiting = &snapshot.Fault{Origin: f.origin(name), Warning: true, Message: fmt.Sprintf(
		"the file lost objects just before headgate started, and may not be complete yet: they are still served for up to %.0f minutes; touch the file to remove them now",
		startGrace.Minutes())}
}

// lookAgain asks for the next look at the folder within that time.
func (f *folder) lookAgain(after time.Duration) {
	if f.due == 0 || after < f.due {
		f.due = after
	}
}
