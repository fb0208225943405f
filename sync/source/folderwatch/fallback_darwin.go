package folderwatch

import (
	"errors"
	"os"
	"syscall"
	"time"
)

// On macOS, headgate has only the commands for a workstation, such as `headgate lint`. They import the packages that read manifests and
// kubeconfigs, but never watch a file. This file has stubs that let those packages build for macOS. A Watch then never reports a change, as
// on a Linux host where inotify is unavailable.

// On Linux, these are masks of inotify events.
const (
	changeEvents = 0
	accessEvents = 0
)

// inotify is never created on macOS, so its methods are never called.
type inotify struct{ file *os.File }

func newInotify(func(path string)) (*inotify, error) { return nil, errors.ErrUnsupported }

func (*inotify) add(string, uint32) error   { return errors.ErrUnsupported }
func (*inotify) remove(string)              {}
func (*inotify) watched() []string          { return nil }
func (*inotify) listen()                    {}
func (*inotify) activityOf(string) activity { return activity{} }

// HasWriter would report whether a process has the file open for writing. On macOS, the result is always unknown, because the Linux version
// takes a file lease, and macOS has none for ordinary programs.
func HasWriter(*os.File) (hasWriter, known bool) { return false, false }

// ChangeTime returns when a file's content or metadata last changed.
func ChangeTime(stat *syscall.Stat_t) time.Time { return time.Unix(stat.Ctimespec.Unix()) }
