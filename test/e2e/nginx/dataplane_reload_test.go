package nginx_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"syscall"
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/internal/sorted"
	"headgate/test/kit/product"
)

// As soon as a reload has started new workers, the old workers must add "Connection: close" to their responses. Otherwise, nginx would
// close an idle keep-alive connection without warning, and a request that the client has just sent would be lost.
func TestKeptConnectionsEndBeforeAReload(t *testing.T) {
	t.Parallel()
	plain, tuned := dpRoute(model.PathPrefix, "/", "d/a/80"), dpRoute(model.PathPrefix, "/tuned", "d/a/80")
	tuned.Profile.BufferSize = 8 // puts this route into a separate location of nginx.conf
	settings := dpSettings()
	settings.HTTP = model.DefaultHTTP()
	settings.HTTP.KeepAliveRequests = 1_000_000 // so that only the reload can end a connection
	p := dpLoad(t, settings, model.Model{
		Upstreams: sorted.Of(dpUpstream("d/a/80", dpNewBackend(t, "a"))), Hosts: []*model.Host{dpHost("a.test", tuned, plain)},
	})
	for _, path := range []string{"/", "/tuned"} {
		p.eventually("a request between the start of the new workers and the end of the old", func() error { return p.askDuringReload(path) })
	}
}

// requestDuringReload starts a reload, and pauses nginx's master process after it has started a new worker but before it stops the old
// ones. It then repeats a request on an existing connection until a response has "Connection: close". If the master was paused too
// late, the connection breaks, and the caller should retry on the returned error.
func (p *dpProxy) askDuringReload(path string) error {
	p.t.Helper()
	signal := func(s syscall.Signal) {
		product.Must(p.t, p.cmd.Process.Signal(s))
	}
	old := p.workerPIDs()
	conn, err := p.dial(p.t.Context(), p.http)
	if err != nil {
		return err
	}
	defer conn.Close()
	if last, err := dpIsLast(conn, path); err != nil || last {
		p.t.Fatalf("%s before the reload: Connection: close is %t, error %v", path, last, err)
	}
	signal(syscall.SIGHUP)
	defer p.settle(old)
	p.eventually("a new worker", func() error {
		if !slices.ContainsFunc(p.workerPIDs(), func(pid int) bool { return !slices.Contains(old, pid) }) {
			return errors.New("only the old ones run")
		}
		return nil
	})
	signal(syscall.SIGSTOP)
	defer signal(syscall.SIGCONT)
	p.eventually("Connection: close for "+path, func() error {
		var last bool
		if last, err = dpIsLast(conn, path); err == nil && !last {
			return errors.New("the old worker keeps the connection")
		}
		return nil
	})
	return err
}

// responseClosesConnection sends a request, and reports whether the response has "Connection: close".
func dpIsLast(conn net.Conn, path string) (bool, error) {
	if err := conn.SetDeadline(time.Now().Add(product.WaitTimeout)); err != nil {
		return false, err
	}
	if _, err := fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: a.test\r\n\r\n", path); err != nil {
		return false, err
	}
	answer, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return false, err
	}
	defer answer.Body.Close()
	if _, err := io.Copy(io.Discard, answer.Body); err != nil || answer.StatusCode != http.StatusOK {
		return false, errors.Join(errors.New(answer.Status), err)
	}
	return answer.Close, nil
}
