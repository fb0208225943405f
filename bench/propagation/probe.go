package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"headgate/bench/stage"
	"headgate/internal/process"
)

const (
	// A probe polls at fastPollInterval, which is the resolution of the measurement, for its first fastPolls requests.
	// Then it slows down, because nginx closes a connection after 1,000 requests.
	probeEvery, fineProbes = time.Millisecond, 200
	probeSlowly            = 10 * time.Millisecond
	probeTimeout           = 5 * time.Second
	// A connection that has carried renewAfterRequests requests is replaced before the next timed change.
	wornAfter = 200
)

// probe is a keep-alive connection to one particular nginx worker. The benchmark polls it to see when that worker serves a change.
type probe struct {
	conn   net.Conn
	reader *bufio.Reader
	worker int
	asked  int
}

type answer struct {
	status int
	body   string
}

func (a answer) String() string { return strings.TrimSpace(fmt.Sprintf("%d %s", a.status, a.body)) }

// get sends a request for "host" or "host/path", and returns the response. Extra header lines may follow the host, after "\r\n".
func (p *probe) ask(target string) (answer, error) {
	host, path, _ := strings.Cut(target, "/")
	if err := p.conn.SetDeadline(time.Now().Add(probeTimeout)); err != nil {
		return answer{}, fmt.Errorf("set the deadline: %w", err)
	}
	if _, err := fmt.Fprintf(p.conn, "GET /%s HTTP/1.1\r\nHost: %s\r\n\r\n", path, host); err != nil {
		return answer{}, fmt.Errorf("ask worker %d: %w", p.worker, err)
	}
	p.asked++
	a, err := readAnswer(p.reader)
	if err != nil {
		return answer{}, fmt.Errorf("the answer of worker %d: %w", p.worker, err)
	}
	return a, nil
}

// readResponse parses one HTTP response with a Content-Length. It avoids net/http, because the probes share the CPU with nginx.
func readAnswer(r *bufio.Reader) (answer, error) {
	status, err := r.ReadSlice('\n')
	if err != nil {
		return answer{}, err //nolint:wrapcheck // the caller adds context
	}
	fields := bytes.Fields(status)
	if len(fields) < 2 {
		return answer{}, fmt.Errorf("a status line %q", status)
	}
	a := answer{}
	if a.status, err = strconv.Atoi(string(fields[1])); err != nil {
		return answer{}, fmt.Errorf("a status line %q", status)
	}
	length := 0
	for {
		line, err := r.ReadSlice('\n')
		if err != nil {
			return answer{}, err //nolint:wrapcheck // the caller adds context
		}
		name, value, isHeader := bytes.Cut(bytes.TrimSpace(line), []byte(":"))
		if !isHeader {
			break
		}
		if bytes.EqualFold(name, []byte("Content-Length")) {
			if length, err = strconv.Atoi(string(bytes.TrimSpace(value))); err != nil {
				return answer{}, fmt.Errorf("a header %q", line)
			}
		}
	}
	body := make([]byte, length)
	for read := 0; read < length; {
		n, err := r.Read(body[read:])
		if err != nil {
			return answer{}, err //nolint:wrapcheck // the caller adds context
		}
		read += n
	}
	a.body = string(body)
	return a, nil
}

// connectProbes opens one probe for each worker.
func connect(ctx context.Context, address string, workers []int) ([]*probe, error) {
	var probes []*probe
	for _, worker := range workers {
		p, err := connectTo(ctx, address, worker, workers)
		if err != nil {
			return nil, errors.Join(err, closeAll(probes))
		}
		probes = append(probes, p)
	}
	return probes, nil
}

// renewProbes replaces connections before they can reach nginx's limit of requests.
func renew(ctx context.Context, address string, probes []*probe) error {
	workers := make([]int, len(probes))
	for i, p := range probes {
		workers[i] = p.worker
	}
	for i, p := range probes {
		if p.asked < wornAfter {
			continue
		}
		fresh, err := connectTo(ctx, address, p.worker, workers)
		if err != nil {
			return err
		}
		_ = p.conn.Close() // nginx may already have closed it.
		probes[i] = fresh
	}
	return nil
}

func closeAll(probes []*probe) error {
	var errs []error
	for _, p := range probes {
		errs = append(errs, p.conn.Close())
	}
	return errors.Join(errs...)
}

// connectTo opens a probe to one worker. It suspends all other workers meanwhile, so that only this worker can accept the connection.
func connectTo(ctx context.Context, address string, worker int, workers []int) (*probe, error) {
	for _, other := range workers {
		if other == worker {
			continue
		}
		if err := syscall.Kill(other, syscall.SIGSTOP); err != nil {
			return nil, fmt.Errorf("stop worker %d: %w", other, err)
		}
		defer func() { _ = syscall.Kill(other, syscall.SIGCONT) }() // This only fails if the worker has exited.
		if err := stopped(ctx, other); err != nil {
			return nil, err
		}
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, fmt.Errorf("dial: %w", err)
	}
	p := &probe{conn: conn, reader: bufio.NewReader(conn), worker: worker}
	// Any response shows that the connection has been accepted. Then verify that the right worker has it.
	if _, err := p.ask("nobody.test"); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	if err := belongs(conn, worker); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return p, nil
}

// awaitSuspended waits until SIGSTOP has taken effect. Until then, the kernel could still wake only this process for a new connection.
func stopped(ctx context.Context, pid int) error {
	end := time.Now().Add(probeTimeout)
	for time.Now().Before(end) {
		stat, err := process.ByPID(pid).Stat()
		if err != nil {
			return fmt.Errorf("look at worker %d: %w", pid, err)
		}
		if stat.State == "T" {
			return nil
		}
		if err := stage.Wait(ctx, probeEvery); err != nil {
			return err
		}
	}
	return fmt.Errorf("worker %d does not stop", pid)
}

// checkAcceptedBy returns an error unless the process has the server's end of the connection among its open files.
func belongs(conn net.Conn, pid int) error {
	near, err := netip.ParseAddrPort(conn.LocalAddr().String())
	if err != nil {
		return fmt.Errorf("the connection's own address: %w", err)
	}
	inode, err := inodeOf(conn.RemoteAddr().String(), near.String())
	if err != nil {
		return err
	}
	inodes, err := process.ByPID(pid).SocketInodes()
	if err != nil {
		return fmt.Errorf("list the files of worker %d: %w", pid, err)
	}
	if slices.Contains(inodes, inode) {
		return nil
	}
	return fmt.Errorf("the connection is not worker %d's", pid)
}

// inodeOf returns the inode of the TCP socket with these addresses in the current network namespace.
func inodeOf(local, remote string) (uint64, error) {
	table, err := os.Open("/proc/self/net/tcp")
	if err != nil {
		return 0, fmt.Errorf("list connections: %w", err)
	}
	defer table.Close()
	for socket := range process.ScanSockets(table) {
		if socket.Local.String() == local && socket.Remote.String() == remote {
			return socket.Inode, nil
		}
	}
	return 0, fmt.Errorf("no connection from %s to %s", local, remote)
}

// awaitChange polls the worker until a response satisfies isNew, and returns that time. All earlier responses must satisfy isOld.
func (p *probe) await(ctx context.Context, host string, old func(answer) bool, want func(answer) bool) (time.Time, error) {
	end := time.Now().Add(probeTimeout)
	for n := 0; ; n++ {
		a, err := p.ask(host)
		switch {
		case err != nil:
			return time.Time{}, err
		case want(a):
			return time.Now(), nil
		case !old(a):
			return time.Time{}, fmt.Errorf("worker %d answers %q for %s", p.worker, a, host)
		case time.Now().After(end):
			return time.Time{}, fmt.Errorf("worker %d still answers %q for %s after %s", p.worker, a, host, probeTimeout)
		}
		pause := probeEvery
		if n >= fineProbes {
			pause = probeSlowly
		}
		if err := stage.Wait(ctx, pause); err != nil {
			return time.Time{}, err
		}
	}
}

// awaitWorkers waits until nginx has exactly n workers, and returns their process IDs.
func workersOf(ctx context.Context, list func(context.Context) ([]int, error), n int) ([]int, error) {
	end := time.Now().Add(probeTimeout)
	for {
		workers, err := list(ctx)
		if err == nil && len(workers) == n {
			return workers, nil
		}
		if time.Now().After(end) {
			return nil, fmt.Errorf("%d workers, want %d: %w", len(workers), n, err)
		}
		if err := stage.Wait(ctx, stage.Poll); err != nil {
			return nil, err
		}
	}
}
