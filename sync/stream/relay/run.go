package relay

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"headgate/internal/socket"
	"headgate/internal/wakeup"
)

// Config says how the relay runs.
type Config struct {
	// Dir is the folder of the sockets. It exists.
	Dir string
	// TableFile is served from the start, if it exists; may be "".
	TableFile string
	// Loops is the number of threads that copy, at least 1. GOMAXPROCS should be higher.
	Loops int
	// MaxConnections bounds connections and sessions together. See Capacity.
	MaxConnections int
	// Binary takes the place of the running one when a table arrives and it is another file. "" turns upgrades off.
	Binary string
	// Version is that of the running binary.
	Version string
	// TLSArgs make the running binary call relaytls.Serve with its standard input.
	TLSArgs []string
	// Keep stores copies of descriptors by key when Run ends; may be nil. A process that gets them as Kept goes on with all connections.
	Keep func(map[int]int) error
	Kept map[int]int
	// Ready is called once the table is served; may be nil.
	Ready func()
	Log   *slog.Logger
}

// Capacity is how many connections the limit of open files allows: each has two sockets, and a fifth is left for listeners.
func Capacity() int {
	limit := unix.Rlimit{Cur: 1024}
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) // cannot fail
	return int(min(limit.Cur, 1<<20)) * 2 / 5
}

// Run serves until ctx ends or Stop is called; then all connections are closed, unless Config.Keep holds them.
func Run(ctx context.Context, c Config) error {
	r, err := newRelay(c)
	if err != nil {
		return err
	}
	if err := r.begin(c); err != nil {
		return err
	}
	defer r.close()
	control, err := r.folder.control()
	if err != nil {
		return err
	}
	if c.Ready != nil {
		c.Ready()
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	loaded := make(chan struct{}, 1) // one pending signal is enough
	g, ctx := errgroup.WithContext(ctx)
	for _, l := range r.loops {
		g.Go(l.run)
	}
	g.Go(func() error { return socket.Serve(ctx, control, r.handler(loaded, stop)) })
	r.maintain(ctx, c, loaded)
	r.halt()
	err = g.Wait()
	r.access.flush(r.log)
	if err == nil && c.Keep != nil {
		lost := r.leave(c.Keep)
		if lost == nil {
			return nil
		}
		r.log.Error("the connections are closed, even if this is a restart", "err", lost)
	}
	return errors.Join(err, os.RemoveAll(filepath.Join(c.Dir, passthroughSocket)), os.RemoveAll(filepath.Join(c.Dir, controlSocket)))
}

// begin continues where the previous binary or process has stopped, or else serves the stored table.
func (r *relay) begin(c Config) (err error) {
	switch number, upgraded := os.LookupEnv(stateVariable); {
	case upgraded:
		if err := r.inherit(number); err != nil {
			return fmt.Errorf("take over from the previous binary: %w", err)
		}
	case len(c.Kept) > 0:
		if err := r.resume(c.Dir, c.Kept); err != nil {
			return fmt.Errorf("take over from the previous process (the next start does without its connections): %w", err)
		}
		r.loadStored(c.TableFile)
	default:
		if r.folder, err = (folder{noFD, noFD, noFD}).open(c.Dir); err != nil {
			return err
		}
		r.loadStored(c.TableFile)
	}
	for _, l := range r.loops {
		if err := l.watch(r.folder.Intake, unix.EPOLLIN|unix.EPOLLEXCLUSIVE, intake(r.folder.Intake)); err != nil {
			return err
		}
	}
	return nil
}

// loadStored serves the stored table, which is newer than that of the previous process if the daemon has changed it in between.
func (r *relay) loadStored(file string) {
	table, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) && file != "" && len(r.listed) > 0 {
		table, err = []byte("{}"), nil // the file goes with the last stream
	}
	if err == nil {
		err = r.load(table)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		r.log.Error("the stored streams cannot be used: they are not served until the daemon sends them", "file", file, "err", err)
	}
}

// maintain does all that is not traffic, until ctx ends.
func (r *relay) maintain(ctx context.Context, c Config, loaded <-chan struct{}) {
	second := time.NewTicker(time.Second)
	minute := time.NewTicker(time.Minute)
	defer second.Stop()
	defer minute.Stop()
	binary, _ := os.Stat("/proc/self/exe") // nil differs from every file
	for {
		select {
		case <-ctx.Done():
			return
		case <-second.C:
			r.repair()
			r.logComplaints()
			r.access.flush(r.log)
		case now := <-minute.C:
			r.tidy(now)
		case <-loaded:
			if onDisk, err := os.Stat(c.Binary); err == nil && !os.SameFile(binary, onDisk) {
				binary = onDisk
				err := r.upgrade(ctx, c.Binary)
				r.log.Error("not upgraded: the running binary keeps serving", "binary", c.Binary, "err", err)
			}
		}
	}
}

func (r *relay) handler(loaded chan<- struct{}, stop func()) http.Handler {
	mux := http.NewServeMux()
	status := func(w http.ResponseWriter, _ *http.Request) { socket.WriteJSON(w, http.StatusOK, r.status()) }
	mux.HandleFunc("GET /v1/status", status)
	mux.HandleFunc("GET /v1/ping", func(w http.ResponseWriter, _ *http.Request) {
		r.pause()() // no answer if a loop hangs
		socket.WriteJSON(w, http.StatusOK, struct{}{})
	})
	mux.HandleFunc("PUT /v1/table", func(w http.ResponseWriter, request *http.Request) {
		table, err := io.ReadAll(http.MaxBytesReader(w, request.Body, 256<<20))
		if err == nil {
			err = r.load(table)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		status(w, request)
		wakeup.Send(loaded)
	})
	mux.HandleFunc("POST /v1/stop", func(w http.ResponseWriter, request *http.Request) {
		status(w, request)
		stop()
	})
	return mux
}

// Load has the relay in dir serve an encoded Table. When it returns, no new connection goes by the previous one.
func Load(ctx context.Context, dir string, table []byte) (Status, error) {
	return call(ctx, dir, http.MethodPut, "/v1/table", bytes.NewReader(table))
}

// Ping returns nil if the relay in dir serves.
func Ping(ctx context.Context, dir string) error {
	_, err := call(ctx, dir, http.MethodGet, "/v1/ping", nil)
	return err
}

// Stop tells the relay in dir to end.
func Stop(ctx context.Context, dir string) error {
	_, err := call(ctx, dir, http.MethodPost, "/v1/stop", nil)
	return err
}
