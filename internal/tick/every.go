package tick

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"headgate/internal/rawio"
)

//nolint:gochecknoglobals // the whole process shares the timers
var (
	mu     sync.Mutex // guards timers and their calls, and is held while those run
	timers = map[time.Duration]*timer{}
)

// timer makes the calls of one period. They share a goroutine, because a second one would wake a second thread.
type timer struct {
	file  *os.File
	calls []*func()     // the newest first
	ended chan struct{} // closed when the goroutine has ended
}

// Every calls f at each multiple of the period until ctx ends. f runs in turn with that of other callers, and must not block. Calls that were
// missed are not made up for. The error says that there is no timer.
//
// It is for periods well below a second, and uses a timer of the kernel (timerfd_create(2)). A Go timer fires up to 1 ms late, and the runtime's
// monitor thread polls every 20 µs until it has.
func Every(ctx context.Context, period time.Duration, f func()) error {
	call := func() {
		if ctx.Err() == nil {
			f()
		}
	}
	t, err := join(period, &call)
	if err != nil {
		return err
	}
	<-ctx.Done()
	mu.Lock()
	t.calls = slices.DeleteFunc(t.calls, func(other *func()) bool { return other == &call })
	last := len(t.calls) == 0
	if last {
		delete(timers, period)
	}
	mu.Unlock()
	if last {
		_ = t.file.Close() // it was only read
		<-t.ended
	}
	return nil
}

func join(period time.Duration, call *func()) (t *timer, err error) {
	mu.Lock()
	defer mu.Unlock()
	if t = timers[period]; t == nil {
		if t, err = newTimer(period); err != nil {
			return nil, fmt.Errorf("create a timer: %w", err)
		}
		timers[period] = t
	}
	t.calls = slices.Insert(t.calls, 0, call)
	return t, nil
}

func newTimer(period time.Duration) (*timer, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	t := &timer{file: os.NewFile(uintptr(fd), "timer"), ended: make(chan struct{})}
	expirations, err := rawio.New(t.file)
	if err == nil {
		times := unix.ItimerSpec{Interval: unix.NsecToTimespec(int64(period)), Value: unix.NsecToTimespec(int64(Until(period)))}
		err = unix.TimerfdSettime(fd, 0, &times, nil)
	}
	if err != nil {
		return nil, errors.Join(err, t.file.Close())
	}
	go t.run(expirations)
	return t, nil
}

// run ends when the file is closed, which is the only way for a read to fail.
func (t *timer) run(expirations rawio.Conn) {
	defer close(t.ended)
	for count := make([]byte, 8); ; {
		if _, err := expirations.Read(count); err != nil {
			return
		}
		mu.Lock()
		for _, call := range t.calls {
			(*call)()
		}
		mu.Unlock()
	}
}
