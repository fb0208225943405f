package nginx_test

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"headgate/sync/nginx/luapush"
	"headgate/test/kit/product"
)

// An echo connection is a heartbeat between a health checker and one nginx worker, over the control socket. The worker must reply only
// while it can serve traffic: not before its first configuration, not after a reload has replaced it, and not without free file
// descriptors. An open echo connection must not keep an old worker from exiting.
func TestWorkerEchoesOnlyWhileItCanServe(t *testing.T) {
	t.Parallel()
	p := startProxy(t, defaultSettings())
	client := luapush.New(luapush.Config{Socket: p.layout.ControlSocket})
	open := func() (*luapush.Echo, error) {
		conn, err := client.Echo(t.Context())
		product.Must(t, err)
		t.Cleanup(conn.Close)
		return conn, conn.AwaitReply()
	}
	getsReply := func(conn *luapush.Echo) bool { return conn.Ping() == nil && conn.AwaitReply() == nil }
	awaitWorkingConn := func() (conn *luapush.Echo) {
		product.Until(t, "a worker echoes twice", func() bool {
			var err error
			conn, err = open()
			return err == nil && getsReply(conn) && getsReply(conn)
		})
		return conn
	}
	if _, err := open(); err == nil || strings.Contains(err.Error(), "the proxy answered") {
		t.Errorf("before the first configuration: %v, want a closed connection", err)
	}
	p.push()

	conn, oldWorkers := awaitWorkingConn(), p.workerPIDs()
	p.model.Settings.WorkerConnections++ // any change to nginx.conf will do
	p.reload()
	if getsReply(conn) {
		t.Error("a retired worker echoes")
	}
	p.awaitWorkersExit(oldWorkers)

	awaitWorkingConn() // leave a connection open and idle; the old workers must still exit
	oldWorkers = p.workerPIDs()
	p.model.Settings.WorkerConnections++
	p.reload()
	p.awaitWorkersExit(oldWorkers)

	conn = awaitWorkingConn()
	// Lower each worker's limit of open files to 0. A new worker may still be opening sockets for its self-test, so tolerate the
	// resulting message in nginx's error log.
	p.expectedError = "Too many open files"
	for _, pid := range p.workerPIDs() {
		product.Must(t, unix.Prlimit(pid, unix.RLIMIT_NOFILE, &unix.Rlimit{}, nil))
	}
	if getsReply(conn) {
		t.Error("a worker without free file descriptors echoes")
	}
}
