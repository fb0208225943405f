package manifests

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"time"

	"headgate/gateway/snapshot"
	"headgate/sync/source/folderwatch"
)

// This file detects manifest files that another program is still writing. A half-written file must not be applied, because its missing
// objects would count as deleted.
//
// There are two ways to detect a writer. A file lease (fcntl(2)) gives a definite answer, but cannot be taken on every file. Otherwise
// the inotify events of the folder's watch serve as hints.

const (
	// slowWriterThreshold is how long a file may be open for writing before that is reported.
	slowWriterThreshold = 10 * time.Second
	// stuckWriterThreshold is how long a file may be open for writing before it counts as unreadable. A slow generator must not close the
	// routes that use its policies, but a program that never closes the file must not keep a revoked key valid.
	stuckWriterThreshold = 2 * time.Minute
	// truncationLag is how long a newly emptied file counts as being written. A writer that truncates a file causes an inotify event only
	// after the kernel has freed the file's blocks. Until then, the file looks empty and shows no sign of a writer. This matters only if no
	// file lease can be taken.
	truncationLag = time.Second
	// startGrace is the length of the grace period at startup. For this long after its last write, a file may still be incomplete, because a
	// writer may have opened it before headgate started.
	startGrace = 2 * time.Minute
)

type writerState int

const (
	unknownWriter writerState = iota // no file lease can be taken
	noWriter
	activeWriter
)

func writerByLease(opened *os.File) writerState {
	hasWriter, known := folderwatch.HasWriter(opened)
	switch {
	case !known:
		return unknownWriter
	case hasWriter:
		return activeWriter
	}
	return noWriter
}

func (f *folder) isBeingWritten(path string, state *file, read fileContent) bool {
	wasEmptied := len(read.text) == 0 && len(state.objects) > 0
	switch {
	case read.writer == activeWriter:
		return true
	case f.watch == nil:
		return false // The folder is read only once, so there would be no second attempt.
	case read.writer == unknownWriter && f.watch.IsBeingWritten(path): // inotify has seen a write, but no close yet.
		return true
	case read.writer == unknownWriter && wasEmptied && within(time.Now(), read.stamp.ctime, truncationLag):
		return true
	}
	// A writer may have been active during the read, and have finished since. The file's stamp has then changed.
	info, err := os.Stat(path)
	return err == nil && stampOf(info) != read.stamp
}

func within(now, then time.Time, limit time.Duration) bool { return now.Sub(then).Abs() < limit }

func (f *folder) postpone(name string, state *file, read fileContent, now time.Time) {
	if state.beingWrittenSince.IsZero() {
		state.beingWrittenSince = now
	}
	state.stampIsReliable = false // Read the file again, even if its stamp stays the same.
	if !state.keepMissingUntil.IsZero() {
		// The file is in its grace period, which guards against a writer that cannot be detected. This writer has been detected, so end the
		// grace period. Clear the stamp, so that the file is parsed again once the writer has finished.
		state.keepMissingUntil = time.Time{}
		state.stamp = fileStamp{}
	}
	waited := now.Sub(state.beingWrittenSince)
	// Poll with a growing delay, because not every writer causes an event when it finishes.
	f.scheduleScan(max(debounceDelay, waited))
	if waited >= slowWriterThreshold || f.watch == nil { // Without a watch, the folder is read only once, so warn at once.
		state.writeWarning = &snapshot.Fault{Origin: f.origin(name), Message: "the file is not read while a program has it open for writing: " +
			"let the program finish, or end it; what the file last held is still served"}
	} else {
		// Also scan no later than the moment at which the writer must be reported as slow.
		f.scheduleScan(max(debounceDelay, slowWriterThreshold-waited))
	}
	// The same content has revoked nothing, and may have no writer: inotify reports a change of only the mtime as a write without a close.
	hasSameContent := state.stamp != fileStamp{} && bytes.Equal(state.content, read.text)
	if waited >= stuckWriterThreshold && !hasSameContent {
		state.parsed = state.withUnknownContent(state.faults...)
		state.stamp = fileStamp{} // Parse the finished file even if its content is the old one, so that it admits again.
		state.writeWarning.Message += ", " + admitsNobody
	}
}

// mayHaveEarlierWriter reports whether a file was modified shortly before headgate started, and the kernel cannot tell whether it is still
// open. A write sets ctime and mtime to the same value. If they differ, the last change was something else, such as a rename into place,
// and the file counts as complete.
func mayHaveEarlierWriter(read fileContent, now time.Time) bool {
	return read.writer == unknownWriter && read.stamp.ctime.Equal(read.stamp.mtime) && within(now, read.stamp.mtime, startGrace)
}

// keepMissingObjects keeps serving the objects that a possibly incomplete file lacks, until the file changes or startGrace is over.
// state has the file's previous objects, and result has those of its new content, which take effect at once.
func (f *folder) keepMissingObjects(name string, state *file, result *parseResult) {
	present := map[objectID]bool{}
	for _, o := range result.objects {
		present[o.id] = true
	}
	for _, id := range result.invalid {
		present[id] = true
	}
	anyMissing := slices.ContainsFunc(state.objects, func(o *object) bool { return !present[o.id] })
	// A file with a syntax error keeps all its previous objects anyway.
	if result.hasSyntaxError || !anyMissing {
		return
	}
	// The caller deletes none of a file's objects if the file has an object whose name is unreadable, because that could be any of them. Use
	// that rule to keep the missing objects.
	result.hasUnnamedObject = true
	state.keepMissingUntil = state.stamp.mtime.Add(startGrace)
	state.writeWarning = &snapshot.Fault{Origin: f.origin(name), Warning: true, Message: fmt.Sprintf(
		"the file lost objects just before headgate started, and may not be complete yet: they are still served for up to %.0f minutes; "+
			"touch the file to remove them now",
		startGrace.Minutes())}
}

func (f *folder) scheduleScan(after time.Duration) {
	if f.rescanAfter == 0 || after < f.rescanAfter {
		f.rescanAfter = after
	}
}
