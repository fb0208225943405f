package folderwatch

import (
	"encoding/binary"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// changeEvents are asked for in every folder.
	changeEvents = unix.IN_CREATE | unix.IN_MODIFY | unix.IN_CLOSE_WRITE | unix.IN_ATTRIB | unix.IN_MOVE | unix.IN_DELETE |
		unix.IN_MOVE_SELF | unix.IN_DELETE_SELF
	// useEvents change nothing. They are asked for only beside the files that are read: /etc, for example, has very many.
	useEvents = unix.IN_OPEN | unix.IN_CLOSE_NOWRITE
)

// inotify is an instance of inotify(7). The library fsnotify does not pass on that a writer has closed a file.
type inotify struct {
	file *os.File
	conn syscall.RawConn
	// changed gets the path of each change, or "" when events were lost.
	changed func(path string)

	mu      sync.Mutex // guards what follows, and keeps events in their order
	folders map[string]int32
	paths   map[int32][]string // mounts give one folder several paths
	files   map[entry]activity
	moved   activity // of the file that was renamed last
	cookie  uint32   // of that rename
	buffer  [16 << 10]byte
}

// entry is a name in a watched folder.
type entry struct {
	watch int32
	name  string
}

// activity is what has happened to a file since a writer last closed it.
type activity struct {
	opens            int
	created, written bool
}

func newInotify(changed func(path string)) (*inotify, error) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, os.NewSyscallError("inotify_init1", err)
	}
	n := &inotify{
		file: os.NewFile(uintptr(fd), "inotify"), changed: changed,
		folders: map[string]int32{}, paths: map[int32][]string{}, files: map[entry]activity{},
	}
	if n.conn, err = n.file.SyscallConn(); err != nil {
		return nil, errors.Join(err, n.file.Close())
	}
	return n, nil
}

// add watches a folder for these events, too.
func (n *inotify) add(folder string, events uint32) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	var watch int
	var refused error
	err := n.conn.Control(func(fd uintptr) {
		watch, refused = unix.InotifyAddWatch(int(fd), folder, events|unix.IN_MASK_ADD|unix.IN_EXCL_UNLINK)
	})
	if err = errors.Join(err, refused); err != nil {
		return err
	}
	if _, known := n.folders[folder]; !known {
		n.folders[folder], n.paths[int32(watch)] = int32(watch), append(n.paths[int32(watch)], folder)
	}
	return nil
}

func (n *inotify) remove(folder string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	watch, known := n.folders[folder]
	if !known {
		return
	}
	delete(n.folders, folder)
	if n.paths[watch] = slices.DeleteFunc(n.paths[watch], func(path string) bool { return path == folder }); len(n.paths[watch]) == 0 {
		// The kernel may have removed it already.
		_ = n.conn.Control(func(fd uintptr) { _, _ = unix.InotifyRmWatch(int(fd), uint32(watch)) })
		n.forget(watch)
	}
}

func (n *inotify) forget(watch int32) {
	for _, folder := range n.paths[watch] {
		delete(n.folders, folder)
	}
	delete(n.paths, watch)
	maps.DeleteFunc(n.files, func(e entry, _ activity) bool { return e.watch == watch })
}

// watched lists the folders in order.
func (n *inotify) watched() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Sorted(maps.Keys(n.folders))
}

// listen handles events until the file is closed.
func (n *inotify) listen() {
	_ = n.conn.Read(func(fd uintptr) bool { // its only error is the end
		n.drain(fd)
		return false
	})
}

// activityOf includes every event that the kernel has queued so far.
func (n *inotify) activityOf(path string) activity {
	_ = n.conn.Control(n.drain) // after the end there are no events
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.files[entry{n.folders[filepath.Dir(path)], filepath.Base(path)}]
}

func (n *inotify) drain(fd uintptr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for {
		size, err := unix.Read(int(fd), n.buffer[:])
		if err != nil || size == 0 {
			return // the queue is empty
		}
		for rest := n.buffer[:size]; len(rest) >= unix.SizeofInotifyEvent; {
			var event unix.InotifyEvent
			head, _ := binary.Decode(rest, binary.NativeEndian, &event) // it is long enough
			end := head + int(event.Len)
			n.handle(event, unix.ByteSliceToString(rest[head:end]))
			rest = rest[end:]
		}
	}
}

func (n *inotify) handle(event unix.InotifyEvent, name string) {
	if event.Mask&unix.IN_Q_OVERFLOW != 0 {
		clear(n.files) // a file whose close was lost would never be read
		n.changed("")
		return
	}
	if event.Mask&unix.IN_ISDIR == 0 && name != "" && n.paths[event.Wd] != nil {
		n.track(event, entry{event.Wd, name})
	}
	if event.Mask&useEvents == 0 {
		for _, folder := range n.paths[event.Wd] {
			n.changed(filepath.Join(folder, name))
		}
	}
	if event.Mask&unix.IN_IGNORED != 0 {
		n.forget(event.Wd)
	}
}

func (n *inotify) track(event unix.InotifyEvent, file entry) {
	a := n.files[file]
	switch event.Mask {
	case unix.IN_CREATE:
		a = activity{created: true}
	case unix.IN_OPEN:
		a.opens++
	case unix.IN_CLOSE_NOWRITE:
		a.opens = max(0, a.opens-1)
		a.created = a.created && a.opens > 0 // a link has no writer
	case unix.IN_MODIFY:
		a.written = true
	case unix.IN_MOVED_FROM:
		n.moved = a
		n.cookie = event.Cookie
		a = activity{}
	case unix.IN_MOVED_TO:
		if a = n.moved; event.Cookie != n.cookie {
			a = activity{}
		}
	case unix.IN_CLOSE_WRITE, unix.IN_DELETE:
		a = activity{}
	}
	if n.files[file] = a; a == (activity{}) {
		delete(n.files, file)
	}
}
