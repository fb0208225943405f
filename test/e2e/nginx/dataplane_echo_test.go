package nginx_test

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"headgate/sync/nginx/luapush"
	"headgate/test/kit/product"
)

// An echo connection is a heartbeat between a health checker and one nginx worker, over the control socket. The worker must reply only
// while it can serve traffic: not before its first configuration, not after a reload has replaced it, and not without free file
// descriptors. An open echo connection must not keep an old worker from exiting.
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
		t.Errorf("before the first configuration: %v, want a closed connection", err)
	}
	p.push()

	e, old := working(), p.workerPIDs()
	p.model.Settings.WorkerConnections++ // any change to nginx.conf will do
	p.reload()
	if echoes(e) {
		t.Error("a retired worker echoes")
	}
	p.settle(old)

	working() // leave a connection open and idle; the old workers must still exit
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
