package relay

import (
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

// Config configures the relay, which is headgate's stream process and proxies TCP and UDP.
type Config struct {
	// Dir is an existing directory for the relay's lock file and its two Unix sockets.
	Dir string
	// TableFile is an optional file with the last Table (the streams to serve). If it exists, it is loaded at startup.
	TableFile string
	// Loops is the number of event loops, at least 1. GOMAXPROCS should be higher, so that the other goroutines can run too.
	Loops int
	// MaxConnections limits the total of TCP connections and UDP sessions.
	MaxConnections int
	// Binary is the path of the installed headgate binary. Whenever a Table arrives and this file has been replaced, the relay upgrades
	// itself to it. "" disables upgrades.
	Binary  string
	Version string
	// TLSArgs are the arguments that start this binary as the TLS child process, which calls relaytls.Serve on its standard input.
	TLSArgs []string
	// StoreSockets, if not nil, is called when Run ends. It keeps the relay's sockets open outside the process, for example in systemd's file
	// descriptor store. The values of the map are the descriptors to store. The key of a socket is its descriptor number in this process.
	StoreSockets func(map[int]int) error
	// InheritedSockets holds the sockets that the previous process has stored, so that all connections continue.
	InheritedSockets map[int]int
	// Ready, if not nil, is called once the initial Table is loaded.
	Ready func()
	// TunesGC lets the relay change the garbage collector's settings, which apply to the whole process.
	TunesGC bool
	Log     *slog.Logger
}

// Capacity returns the number of connections that the open-file limit allows. Each needs two sockets, and a fifth of the limit is
// reserved for listeners.
func Capacity() int {
	limit := unix.Rlimit{Cur: 1024}
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) // cannot fail
	const maxFiles, socketsPerConnection = 1 << 20, 2
	filesForConnections := int(min(limit.Cur, maxFiles)) * 4 / 5
	return filesForConnections / socketsPerConnection
}

// Run serves until ctx ends or Stop is called; then all connections are closed, unless Config.StoreSockets holds them.
func Run(ctx context.Context, c Config) error {
	r, err := newRelay(c)
	if err != nil {
		return err
	}
	if err := r.initState(c); err != nil {
		return err
	}
	defer r.close()
	control, err := r.files.controlListener()
	if err != nil {
		return err
	}
	if c.Ready != nil {
		c.Ready()
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	tableLoaded := make(chan struct{}, 1)
	g, ctx := errgroup.WithContext(ctx)
	for _, l := range r.loops {
		g.Go(l.run)
	}
	g.Go(func() error { return socket.Serve(ctx, control, r.controlHandler(tableLoaded, stop)) })
	r.maintain(ctx, c, tableLoaded)
	r.stopLoops()
	err = g.Wait()
	r.accessLog.flush(r.log)
	// Pass the sockets on to the next process, if possible. The files of the two Unix sockets must then stay. Otherwise they are removed.
	if err == nil && c.StoreSockets != nil {
		storeErr := r.saveForRestart(c.StoreSockets)
		if storeErr == nil {
			return nil
		}
		r.log.Error("the connections are closed, even if this is a restart", "err", storeErr)
	}
	return errors.Join(err, os.RemoveAll(filepath.Join(c.Dir, passthroughSocket)), os.RemoveAll(filepath.Join(c.Dir, controlSocket)))
}

func (r *relay) initState(c Config) (err error) {
	stateFD, upgraded := os.LookupEnv(stateFDEnvVar)
	switch {
	case upgraded:
		if err := r.resumeAfterUpgrade(stateFD); err != nil {
			return fmt.Errorf("take over from the previous binary: %w", err)
		}
	case len(c.InheritedSockets) > 0:
		if err := r.resumeAfterRestart(c.Dir, c.InheritedSockets); err != nil {
			return fmt.Errorf("take over from the previous process (the next start will not take over its connections): %w", err)
		}
		r.loadStoredTable(c.TableFile)
	default:
		nothingInherited := runtimeFiles{Lock: noFD, Control: noFD, Intake: noFD}
		r.files, err = nothingInherited.open(c.Dir)
		if err != nil {
			return err
		}
		r.loadStoredTable(c.TableFile)
	}
	// EPOLLEXCLUSIVE keeps one connection from waking all loops.
	passthroughFD := r.files.Intake
	for _, l := range r.loops {
		if err := l.watch(passthroughFD, unix.EPOLLIN|unix.EPOLLEXCLUSIVE, handoverListener(passthroughFD)); err != nil {
			return err
		}
	}
	return nil
}

// A restarted relay already has the previous process's Table, but the daemon may have changed the file while no relay was running.
func (r *relay) loadStoredTable(file string) {
	table, err := os.ReadFile(file)
	fileIsGone := file != "" && errors.Is(err, fs.ErrNotExist)
	hasInheritedStreams := len(r.currentServices) > 0
	if fileIsGone && hasInheritedStreams {
		// The daemon deletes the file when the last stream is removed. So load an empty Table, which drops the inherited streams.
		table, err = []byte("{}"), nil
	}
	if err == nil {
		err = r.loadTable(table)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		r.log.Error("the stored streams cannot be used: they are not served until the daemon sends them", "file", file, "err", err)
	}
}

func (r *relay) maintain(ctx context.Context, c Config, tableLoaded <-chan struct{}) {
	everySecond := time.NewTicker(time.Second)
	everyMinute := time.NewTicker(time.Minute)
	defer everySecond.Stop()
	defer everyMinute.Stop()
	// lastSeenBinary starts as the running binary. If Stat fails, it is nil, and any file on disk counts as new.
	lastSeenBinary, _ := os.Stat("/proc/self/exe")
	var heap heapTuner
	for {
		if c.TunesGC {
			heap.adapt(r.serviceCount())
		}
		select {
		case <-ctx.Done():
			return
		case <-everySecond.C:
			r.repair()
			r.logTLSWarnings()
			r.accessLog.flush(r.log)
		case now := <-everyMinute.C:
			r.removeExpired(now)
		case <-tableLoaded:
			if onDisk, err := os.Stat(c.Binary); err == nil && !os.SameFile(lastSeenBinary, onDisk) {
				lastSeenBinary = onDisk         // Try each new binary only once.
				err := r.upgrade(ctx, c.Binary) // replaces this process, and so returns only on failure
				r.log.Error("not upgraded: the running binary keeps serving", "binary", c.Binary, "err", err)
			}
		}
	}
}

func (r *relay) controlHandler(tableLoaded chan<- struct{}, stop func()) http.Handler {
	mux := http.NewServeMux()
	writeStatus := func(w http.ResponseWriter, _ *http.Request) { socket.WriteJSON(w, http.StatusOK, r.status()) }
	mux.HandleFunc("GET /v1/status", writeStatus)
	mux.HandleFunc("GET /v1/ping", func(w http.ResponseWriter, _ *http.Request) {
		// Pause and resume at once, so that the ping hangs if an event loop does.
		resume := r.pause()
		resume()
		socket.WriteJSON(w, http.StatusOK, struct{}{})
	})
	mux.HandleFunc("PUT /v1/table", func(w http.ResponseWriter, request *http.Request) {
		const maxTableBytes = 256 << 20
		table, err := io.ReadAll(http.MaxBytesReader(w, request.Body, maxTableBytes))
		if err == nil {
			err = r.loadTable(table)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		writeStatus(w, request)
		wakeup.Send(tableLoaded)
	})
	mux.HandleFunc("POST /v1/stop", func(w http.ResponseWriter, request *http.Request) {
		writeStatus(w, request)
		stop()
	})
	return mux
}

// Load sends a JSON-encoded Table to the relay whose sockets are in dir. Once it has succeeded, all new connections use that Table.
func Load(ctx context.Context, dir string, table []byte) (Status, error) {
	return call(ctx, dir, http.MethodPut, "/v1/table", table)
}

// Ping returns nil if the relay in dir responds and none of its event loops hangs.
func Ping(ctx context.Context, dir string) error {
	_, err := call(ctx, dir, http.MethodGet, "/v1/ping", nil)
	return err
}

// Stop asks the relay in dir to exit.
func Stop(ctx context.Context, dir string) error {
	_, err := call(ctx, dir, http.MethodPost, "/v1/stop", nil)
	return err
}
