// Package socket serves and calls HTTP on a unix socket that one process at a time holds. Open takes a lock beside the socket, and Ask is the
// client. The mode of their folder decides who may call. The package defines no routes.
package socket

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// HeldError reports that another process holds the lock.
type HeldError struct {
	Lock string // its path
	PID  string // as the holder wrote it down; "" when it has not yet
}

// Error implements error.
func (e *HeldError) Error() string { return fmt.Sprintf("PID %s holds %s", e.PID, e.Lock) }

// Claim takes the lock and writes this process's PID into it. Closing the file releases the lock, as does the end of the process. The file
// must stay, because otherwise two processes could lock two files of one name. The error is a *HeldError, or wraps fs.ErrNotExist if there is
// no folder.
func Claim(path string) (*os.File, error) {
	lock, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o640) //nolint:gosec // the group may read who runs
	if err != nil {
		return nil, fmt.Errorf("open the lock: %w", err)
	}
	if err := lockExclusively(int(lock.Fd())); err != nil { //nolint:gosec // a file descriptor fits
		pid := noted(lock)
		_ = lock.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, &HeldError{Lock: path, PID: pid}
		}
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	err = lock.Truncate(0)
	if err == nil {
		_, err = lock.WriteAt([]byte(fmt.Sprintln(os.Getpid())), 0)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("write the PID into the lock: %w", err), lock.Close())
	}
	return lock, nil
}

// lockExclusively fails at once if another process has claimed the lock. It waits if the lock is only shared, because Holder shares it
// for a moment, for example when `headgate status` runs while the daemon starts.
func lockExclusively(fd int) error {
	deadline := time.Now().Add(2 * time.Second)
	retry := time.NewTicker(5 * time.Millisecond)
	defer retry.Stop()
	for {
		err := unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB)
		if !errors.Is(err, unix.EWOULDBLOCK) || time.Now().After(deadline) {
			return err
		}
		if err := unix.Flock(fd, unix.LOCK_SH|unix.LOCK_NB); err != nil {
			return err // another process has claimed it
		}
		if err := unix.Flock(fd, unix.LOCK_UN); err != nil {
			return err
		}
		<-retry.C
	}
}

// noted gives the PID that the lock's holder wrote into it.
func noted(lock *os.File) string {
	text := make([]byte, 20)
	n, _ := lock.ReadAt(text, 0) // the PID is only for messages
	return strings.TrimSpace(string(text[:n]))
}

// Holder gives the PID of the process that holds the lock, or "" when none is known to.
func Holder(path string) string {
	lock, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0) //nolint:gosec // our own; a pipe must not hold us up
	if err != nil {
		return ""
	}
	defer func() { _ = lock.Close() }()                                                                  // which gives up the lock, too, if it was free
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_SH|unix.LOCK_NB); !errors.Is(err, unix.EWOULDBLOCK) { //nolint:gosec // a file descriptor fits
		return ""
	}
	return noted(lock)
}

// Socket is a lock with its listener.
type Socket struct {
	lock     *os.File
	listener net.Listener
}

// Open takes the lock and listens at path, in an existing folder. The socket has mode 0660. The errors are those of Claim and of listening.
func Open(ctx context.Context, path, lockPath string) (*Socket, error) {
	lock, err := Claim(lockPath)
	if err != nil {
		return nil, err
	}
	// We hold the lock, so an existing socket is that of a dead process.
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, errors.Join(fmt.Errorf("remove the dead socket: %w", err), lock.Close())
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "unix", path)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("listen on the socket: %w", err), lock.Close())
	}
	if err := os.Chmod(path, 0o660); err != nil { //nolint:gosec // see the folder
		return nil, errors.Join(fmt.Errorf("protect the socket: %w", err), listener.Close(), lock.Close())
	}
	return &Socket{lock, listener}, nil
}

// Serve answers on the socket as the function Serve does; then the socket is removed.
func (s *Socket) Serve(ctx context.Context, h http.Handler) error { return Serve(ctx, s.listener, h) }

// Close gives the socket and the claim up. It may be called again.
func (s *Socket) Close() error {
	return errors.Join(open(s.listener.Close()), open(s.lock.Close()))
}

// open ignores the error of closing twice.
func open(err error) error {
	if errors.Is(err, net.ErrClosed) || errors.Is(err, os.ErrClosed) {
		return nil
	}
	return err
}

// Serve runs an HTTP server on l until ctx ends; then running requests have a second, and it returns nil. It has no write
// deadline: a CPU profile takes its time.
func Serve(ctx context.Context, l net.Listener, h http.Handler) error {
	return Run(ctx, l, NewServer(h))
}

// NewServer makes the server of Serve, for a caller that changes its settings before Run.
func NewServer(h http.Handler) *http.Server {
	return &http.Server{Handler: h, ConnContext: withConnection, ReadHeaderTimeout: 5 * time.Second, IdleTimeout: time.Minute, MaxHeaderBytes: 64 << 10}
}

// Run is Serve with a server of NewServer.
func Run(ctx context.Context, l net.Listener, server *http.Server) error {
	ended := make(chan error, 1) // so that the goroutine ends even when nobody reads
	go func() { ended <- server.Serve(l) }()
	select {
	case err := <-ended:
		return fmt.Errorf("serve on %s: %w", l.Addr(), err)
	case <-ctx.Done():
	}
	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	if server.Shutdown(grace) != nil {
		_ = server.Close() // what still runs is cut off
	}
	<-ended
	return nil
}

// WriteJSON answers with v, indented: people read it, too.
func WriteJSON(w http.ResponseWriter, status int, v any) {
	body, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_, _ = w.Write(append(body, '\n')) // a client that left needs no answer
}

// Question is a request to the process that listens at Socket.
type Question struct {
	Socket  string
	Method  string
	Path    string // with its query: "/v1/status"
	Header  http.Header
	Body    io.Reader     // nil: none
	Timeout time.Duration // of the whole; 0: none but that of ctx
	Most    int64         // bytes of the answer that are read
}

// Ask sends the request, and returns the status and the body of the answer. Reason explains an error.
func Ask(ctx context.Context, q Question) (int, []byte, error) {
	request, err := http.NewRequestWithContext(ctx, q.Method, "http://headgate"+q.Path, q.Body)
	if err != nil {
		return 0, nil, fmt.Errorf("make request: %w", err)
	}
	maps.Copy(request.Header, q.Header)
	Introduce(request)
	res, err := Client(q.Socket, q.Timeout).Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer func() { _ = res.Body.Close() }() // read to its end
	body, err := io.ReadAll(io.LimitReader(res.Body, q.Most))
	return res.StatusCode, body, err
}

// Reason explains an error of Ask. absent is the text for a socket that is missing, or that nobody listens on.
func Reason(err error, absent string) string {
	switch {
	case errors.Is(err, fs.ErrPermission):
		return "permission denied: run this as root or as a member of the folder's group"
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, unix.ECONNREFUSED):
		return absent
	}
	return err.Error()
}
