// Package socket provides the server and the client for HTTP over a Unix socket, such as the daemon's admin socket.
// A lock file makes sure that only one process serves a socket. The permissions of the socket's folder decide who may connect.
// The package defines no HTTP routes.
package socket

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// HeldError reports that another process holds the lock.
type HeldError struct {
	Lock string
	PID  string // read from the lock file; "" if the holder has not written it yet
}

func (e *HeldError) Error() string { return fmt.Sprintf("PID %s holds %s", e.PID, e.Lock) }

// AcquireLock locks the file at path, and writes this process's PID into it. Closing the file or exiting releases the lock.
// Never delete the file, because two processes could then each lock a different file of the same name.
// It returns a *HeldError if another process has the lock, and wraps fs.ErrNotExist if the folder is missing.
func AcquireLock(path string) (*os.File, error) {
	lock, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o640) // the group may read the PID
	if err != nil {
		return nil, fmt.Errorf("open the lock file: %w", err)
	}
	if err := lockExclusively(int(lock.Fd())); err != nil {
		pid := readPID(lock)
		_ = lock.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, &HeldError{Lock: path, PID: pid}
		}
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	if err := writePID(lock); err != nil {
		return nil, errors.Join(fmt.Errorf("write the PID into the lock file: %w", err), lock.Close())
	}
	return lock, nil
}

func writePID(lock *os.File) error {
	if err := lock.Truncate(0); err != nil {
		return err
	}
	_, err := lock.WriteAt([]byte(fmt.Sprintln(os.Getpid())), 0)
	return err
}

// lockExclusively takes an exclusive lock on the file. Two kinds of locks can be in its way:
//   - An exclusive lock, such as that of a daemon that is already running. The function then fails at once.
//   - A shared lock, which LockHolderPID takes for a moment. This happens if `headgate status` runs just as the daemon starts.
//     The function then retries for up to two seconds.
func lockExclusively(fd int) error {
	deadline := time.Now().Add(2 * time.Second)
	retry := time.NewTicker(5 * time.Millisecond)
	defer retry.Stop()
	for {
		err := unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB)
		if !errors.Is(err, unix.EWOULDBLOCK) || time.Now().After(deadline) {
			return err
		}
		// flock does not say which kind of lock is in the way. Find out by trying a shared lock, which only an exclusive lock prevents.
		if err := unix.Flock(fd, unix.LOCK_SH|unix.LOCK_NB); err != nil {
			return err
		}
		if err := unix.Flock(fd, unix.LOCK_UN); err != nil {
			return err
		}
		<-retry.C
	}
}

func readPID(lock *os.File) string {
	const maxPIDBytes = 20
	text := make([]byte, maxPIDBytes)
	n, _ := lock.ReadAt(text, 0) // the PID is only for messages
	return strings.TrimSpace(string(text[:n]))
}

// LockHolderPID returns the PID of the process that holds the lock, or "" if the lock is free or unreadable.
func LockHolderPID(path string) string {
	// O_NONBLOCK keeps the call from hanging if the path is a FIFO.
	lock, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return ""
	}
	defer func() { _ = lock.Close() }()

	if err := unix.Flock(int(lock.Fd()), unix.LOCK_SH|unix.LOCK_NB); !errors.Is(err, unix.EWOULDBLOCK) {
		return ""
	}
	return readPID(lock)
}

// Socket is a listening Unix socket together with its lock file.
type Socket struct {
	lock     *os.File
	listener net.Listener
}

// Open acquires the lock, and listens at path with mode 0660. The folder must exist.
func Open(ctx context.Context, path, lockPath string) (*Socket, error) {
	lock, err := AcquireLock(lockPath)
	if err != nil {
		return nil, err
	}
	// This process holds the lock, so an existing socket file was left by a dead process.
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, errors.Join(fmt.Errorf("remove the stale socket: %w", err), lock.Close())
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "unix", path)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("listen on the socket: %w", err), lock.Close())
	}
	if err := os.Chmod(path, 0o660); err != nil { // Connecting needs write permission, so give it to the owner and the group.
		return nil, errors.Join(fmt.Errorf("set the permissions of the socket: %w", err), listener.Close(), lock.Close())
	}
	return &Socket{lock: lock, listener: listener}, nil
}

func (s *Socket) Serve(ctx context.Context, h http.Handler) error { return Serve(ctx, s.listener, h) }

// Close closes the socket and releases the lock. It is safe to call twice.
func (s *Socket) Close() error {
	return errors.Join(ignoreAlreadyClosed(s.listener.Close()), ignoreAlreadyClosed(s.lock.Close()))
}

func ignoreAlreadyClosed(err error) error {
	if errors.Is(err, net.ErrClosed) || errors.Is(err, os.ErrClosed) {
		return nil
	}
	return err
}

// Serve runs an HTTP server on l until ctx ends. It then gives running requests one second to finish, and returns nil.
// The server has no write timeout, because responses such as a CPU profile take long.
func Serve(ctx context.Context, l net.Listener, h http.Handler) error {
	return Run(ctx, l, NewServer(h))
}

// NewServer returns the server that Serve would use, so that a caller can change its settings and pass it to Run.
func NewServer(h http.Handler) *http.Server {
	return &http.Server{
		Handler:           h,
		ConnContext:       withConnection,
		ReadHeaderTimeout: 5 * time.Second,
		IdleTimeout:       time.Minute,
		MaxHeaderBytes:    64 << 10,
	}
}

// Run is like Serve, but uses the given server.
func Run(ctx context.Context, l net.Listener, server *http.Server) error {
	ended := make(chan error, 1) // buffered, so that the goroutine never blocks
	go func() { ended <- server.Serve(l) }()
	select {
	case err := <-ended:
		return fmt.Errorf("serve on %s: %w", l.Addr(), err)
	case <-ctx.Done():
	}
	// ctx has already ended, so the grace period must not inherit its cancellation.
	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	if server.Shutdown(grace) != nil {
		_ = server.Close()
	}
	<-ended
	return nil
}

// WriteJSON responds with v as JSON, indented for human readers.
func WriteJSON(w http.ResponseWriter, status int, v any) {
	body, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_, _ = w.Write(append(body, '\n')) // an error means that the client has disconnected
}
