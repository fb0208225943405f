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
	fastPollInterval, fastPolls = time.Millisecond, 200
	slowPollInterval            = 10 * time.Millisecond
	probeTimeout                = 5 * time.Second
	// A connection that has carried renewAfterRequests requests is replaced before the next timed change.
	renewAfterRequests = 200
)

// probe is a keep-alive connection to one particular nginx worker. The benchmark polls it to see when that worker serves a change.
type probe struct {
	conn         net.Conn
	reader       *bufio.Reader
	workerPID    int
	requestsSent int
}

type response struct {
	status int
	body   string
}

func (r response) String() string { return strings.TrimSpace(fmt.Sprintf("%d %s", r.status, r.body)) }

// get sends a request for "host" or "host/path", and returns the response. Extra header lines may follow the host, after "\r\n",
// as in "a.test\r\nX-Canary: yes/cart".
func (p *probe) get(target string) (response, error) {
	host, path, _ := strings.Cut(target, "/")
	if err := p.conn.SetDeadline(time.Now().Add(probeTimeout)); err != nil {
		return response{}, fmt.Errorf("set the deadline: %w", err)
	}
	if _, err := fmt.Fprintf(p.conn, "GET /%s HTTP/1.1\r\nHost: %s\r\n\r\n", path, host); err != nil {
		return response{}, fmt.Errorf("ask worker %d: %w", p.workerPID, err)
	}
	p.requestsSent++
	resp, err := readResponse(p.reader)
	if err != nil {
		return response{}, fmt.Errorf("the answer of worker %d: %w", p.workerPID, err)
	}
	return resp, nil
}

// readResponse parses one HTTP response with a Content-Length. It avoids net/http, because the probes share the CPU with nginx.
func readResponse(r *bufio.Reader) (response, error) {
	status, err := r.ReadSlice('\n')
	if err != nil {
		return response{}, err
	}
	fields := bytes.Fields(status)
	if len(fields) < 2 {
		return response{}, fmt.Errorf("a status line %q", status)
	}
	resp := response{}
	if resp.status, err = strconv.Atoi(string(fields[1])); err != nil {
		return response{}, fmt.Errorf("a status line %q", status)
	}
	length := 0
	for {
		line, err := r.ReadSlice('\n')
		if err != nil {
			return response{}, err
		}
		name, value, isHeader := bytes.Cut(bytes.TrimSpace(line), []byte(":"))
		if !isHeader { // the empty line that ends the headers
			break
		}
		if bytes.EqualFold(name, []byte("Content-Length")) {
			if length, err = strconv.Atoi(string(bytes.TrimSpace(value))); err != nil {
				return response{}, fmt.Errorf("a header %q", line)
			}
		}
	}
	body := make([]byte, length)
	for read := 0; read < length; {
		n, err := r.Read(body[read:])
		if err != nil {
			return response{}, err
		}
		read += n
	}
	resp.body = string(body)
	return resp, nil
}

// connectProbes opens one probe for each worker.
func connectProbes(ctx context.Context, address string, workers []int) ([]*probe, error) {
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
func renewProbes(ctx context.Context, address string, probes []*probe) error {
	workers := make([]int, len(probes))
	for i, p := range probes {
		workers[i] = p.workerPID
	}
	for i, p := range probes {
		if p.requestsSent < renewAfterRequests {
			continue
		}
		fresh, err := connectTo(ctx, address, p.workerPID, workers)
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
		if err := awaitSuspended(ctx, other); err != nil {
			return nil, err
		}
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, fmt.Errorf("dial: %w", err)
	}
	p := &probe{conn: conn, reader: bufio.NewReader(conn), workerPID: worker}
	// Any response shows that the connection has been accepted. Then verify that the right worker has it.
	if _, err := p.get("nobody.test"); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	if err := checkAcceptedBy(conn, worker); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return p, nil
}

// awaitSuspended waits until SIGSTOP has taken effect. Until then, the kernel could still wake only this process for a new connection.
func awaitSuspended(ctx context.Context, pid int) error {
	deadline := time.Now().Add(probeTimeout)
	for time.Now().Before(deadline) {
		stat, err := process.ByPID(pid).Stat()
		if err != nil {
			return fmt.Errorf("look at worker %d: %w", pid, err)
		}
		if stat.State == "T" { // stopped by a signal
			return nil
		}
		if err := stage.Wait(ctx, fastPollInterval); err != nil {
			return err
		}
	}
	return fmt.Errorf("worker %d does not stop", pid)
}

// checkAcceptedBy returns an error unless the process has the server's end of the connection among its open files.
func checkAcceptedBy(conn net.Conn, pid int) error {
	clientAddr, err := netip.ParseAddrPort(conn.LocalAddr().String())
	if err != nil {
		return fmt.Errorf("the connection's own address: %w", err)
	}
	// For the server's end, local and remote are swapped.
	inode, err := inodeOf(conn.RemoteAddr().String(), clientAddr.String())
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
func (p *probe) awaitChange(ctx context.Context, host string, isOld func(response) bool, isNew func(response) bool) (time.Time, error) {
	deadline := time.Now().Add(probeTimeout)
	for n := 0; ; n++ {
		resp, err := p.get(host)
		switch {
		case err != nil:
			return time.Time{}, err
		case isNew(resp):
			return time.Now(), nil
		case !isOld(resp):
			return time.Time{}, fmt.Errorf("worker %d answers %q for %s", p.workerPID, resp, host)
		case time.Now().After(deadline):
			return time.Time{}, fmt.Errorf("worker %d still answers %q for %s after %s", p.workerPID, resp, host, probeTimeout)
		}
		pause := fastPollInterval
		if n >= fastPolls {
			pause = slowPollInterval
		}
		if err := stage.Wait(ctx, pause); err != nil {
			return time.Time{}, err
		}
	}
}

// awaitWorkers waits until nginx has exactly n workers, and returns their process IDs.
func awaitWorkers(ctx context.Context, list func(context.Context) ([]int, error), n int) ([]int, error) {
	deadline := time.Now().Add(probeTimeout)
	for {
		workers, err := list(ctx)
		if err == nil && len(workers) == n {
			return workers, nil
		}
		if time.Now().After(deadline) {
			return nil, fmt.Errorf("%d workers, want %d: %w", len(workers), n, err)
		}
		if err := stage.Wait(ctx, stage.PollInterval); err != nil {
			return nil, err
		}
	}
}
