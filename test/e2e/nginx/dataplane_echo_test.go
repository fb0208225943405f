package nginx_test

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"headgate/sync/nginx/luapush"
	"headgate/test/kit/product"
)

// A worker echoes only while the proxy can serve, and the connection keeps no worker alive.
func TestEcho(t *testing.T) {
	t.Parallel()
	p := dpStart(t, dpSettings())
	client := luapush.New(luapush.Config{Socket: p.layout.ControlSocket})
	open := func() (*luapush.Echo, error) {
		e, err := client.Echo(t.Context())
		product.Must(t, err)
		t.Cleanup(e.Close)
		return e, e.Await()
	}
	echoes := func(e *luapush.Echo) bool { return e.Ask() == nil && e.Await() == nil }
	working := func() (e *luapush.Echo) {
		product.Until(t, "a worker echoes twice", func() bool {
			var err error
			e, err = open()
			return err == nil && echoes(e) && echoes(e)
		})
		return e
	}
	if _, err := open(); err == nil || errors.Is(err, luapush.ErrNoEcho) {
		t.Errorf("without a revision: %v, want a closed connection", err)
	}
	p.push()

	e, old := working(), p.workerPIDs()
	p.model.Settings.WorkerConnections++
	p.reload()
	if echoes(e) {
		t.Error("a retired worker echoes")
	}
	p.settle(old)

	working() // and then it is left alone
	old = p.workerPIDs()
	p.model.Settings.WorkerConnections++
	p.reload()
	p.settle(old)

	e = working()
	p.expectedError = "Too many open files" // a new worker may still be opening sockets for its self-test
	for _, pid := range p.workerPIDs() {
		product.Must(t, unix.Prlimit(pid, unix.RLIMIT_NOFILE, &unix.Rlimit{}, nil))
	}
	if echoes(e) {
		t.Error("a worker without free file descriptors echoes")
	}
}
