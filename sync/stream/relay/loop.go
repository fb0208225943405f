package relay

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// sweepEvery is how exactly deadlines are kept.
	sweepEvery = 250 * time.Millisecond
	// busyWait is how long a loop waits for events without telling Go's scheduler, whose hand-over of the thread costs more than
	// a small message does.
	busyWait = 20 * time.Millisecond
	// maxMessage holds any datagram, and any ClientHello that OpenSSL accepts.
	maxMessage = 160 << 10
)

// watcher is told about the events of a descriptor.
type watcher interface{ ready(l *loop, events uint32) }

// timed has a deadline.
type timed interface{ sweep(l *loop) }

// loop serves connections on one thread, with epoll(7).
type loop struct {
	relay *relay
	epoll int
	pipe  [2]int // for splice(2); empty between events
	// load counts TCP connections, for other loops to compare.
	load atomic.Int64

	// mu is held while events are handled. It guards the rest, and all that belongs to the loop's connections.
	mu         sync.Mutex
	watched    map[int]watch
	serial     int32
	timed      map[timed]struct{}
	now, swept time.Time
	buffer     []byte
}

// watch has a serial number, because an event may be for an earlier descriptor with the same number.
type watch struct {
	watcher
	serial int32
}

func newLoop(r *relay) (*loop, error) {
	l := &loop{relay: r, watched: map[int]watch{}, timed: map[timed]struct{}{}, buffer: make([]byte, maxMessage)}
	var err error
	if l.epoll, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC); err != nil {
		return nil, fmt.Errorf("create an event loop: %w", err)
	}
	if err := unix.Pipe2(l.pipe[:], unix.O_NONBLOCK|unix.O_CLOEXEC); err != nil {
		return nil, fmt.Errorf("create an event loop: %w", err)
	}
	// Each fragment of a packet takes a page's place in the pipe. If it stays small, splicing takes more calls.
	_, _ = unix.FcntlInt(uintptr(l.pipe[0]), unix.F_SETPIPE_SZ, 4*spliceSize)
	return l, l.watch(r.stop, unix.EPOLLIN, nil)
}

func (l *loop) watch(fd int, events uint32, w watcher) error {
	l.serial++
	l.watched[fd] = watch{w, l.serial}
	return l.control(unix.EPOLL_CTL_ADD, fd, events)
}

func (l *loop) control(op, fd int, events uint32) error {
	return unix.EpollCtl(l.epoll, op, fd, &unix.EpollEvent{Events: events, Fd: int32(fd), Pad: l.watched[fd].serial})
}

func (l *loop) unwatch(fd int) {
	_ = l.control(unix.EPOLL_CTL_DEL, fd, 0) // fails only if it was not watched
	delete(l.watched, fd)
}

// close closes a descriptor, unless it is noFD.
func (l *loop) close(fd int) {
	if fd != noFD {
		delete(l.watched, fd)
		closeFD(fd)
	}
}

// run handles events until the relay stops.
func (l *loop) run() error {
	events := make([]unix.EpollEvent, 256)
	for timeout := 0; !l.relay.stopped.Load(); {
		n, err := l.wait(events, timeout)
		if err != nil && !errors.Is(err, unix.EINTR) {
			return fmt.Errorf("wait for events: %w", err)
		}
		timeout = l.handle(events[:max(n, 0)])
	}
	return nil
}

func (l *loop) wait(events []unix.EpollEvent, timeout int) (int, error) {
	n, _, errno := unix.RawSyscall6(unix.SYS_EPOLL_PWAIT, uintptr(l.epoll), uintptr(unsafe.Pointer(&events[0])), uintptr(len(events)),
		uintptr(busyWait.Milliseconds()), 0, 0)
	if errno == 0 && n > 0 {
		return int(n), nil
	}
	return unix.EpollWait(l.epoll, events, timeout)
}

// handle returns how many milliseconds the loop may sleep; -1 means until the next event.
func (l *loop) handle(events []unix.EpollEvent) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.now = time.Now()
	for _, e := range events {
		if w := l.watched[int(e.Fd)]; w.watcher != nil && w.serial == e.Pad {
			w.ready(l, e.Events)
		}
	}
	if l.now.Sub(l.swept) >= sweepEvery {
		l.swept = l.now
		for t := range l.timed {
			t.sweep(l)
		}
	}
	if len(l.timed) == 0 {
		return -1
	}
	return int(sweepEvery.Milliseconds())
}

// place starts a connection on this loop, or on one that has far fewer: the kernel always wakes the first idle loop.
func (l *loop) place(start func(*loop)) {
	const slack = 16
	for _, other := range l.relay.loops {
		if other.load.Load()+slack < l.load.Load() && other.mu.TryLock() {
			other.now = l.now
			start(other)
			other.mu.Unlock()
			return
		}
	}
	start(l)
}
