package chaos

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"headgate/api/admin"
	"headgate/gateway/luastate"
	"headgate/sync/nginx/luapush"
	"headgate/test/kit/product"
)

// This file has the chaos scenarios for nginx and for the daemon that configures it. The daemon sends each update, called a push, to
// nginx's control socket. Each push has a revision number. Client load runs during every scenario.

// testDaemonKilled checks that nginx keeps serving without the daemon, and that the next daemon adopts it without a reload.
func daemonKilled(w *world) {
	l := w.load()
	l.awaitRequests(20)
	master := w.master()
	w.Kill()
	l.awaitRequests(100)
	if now := w.master(); now != master {
		w.t.Errorf("the master was %d and is %d now that the daemon is dead", master, now)
	}
	w.change() // a change while no daemon runs
	w.start()
	w.changeServed()
	s := w.Await(w.t, "adopted", well)
	if s.Proxy.MasterPID != master || len(s.Reloads) > 0 {
		w.t.Errorf("master %d, reloads %v; want the master %d taken over without one", s.Proxy.MasterPID, s.Reloads, master)
	}
	l.stop()
}

func webSocketOverReloads(w *world) {
	l := w.load()
	socket := openWebSocket(w.t, w.HTTP, "plain.test")
	master := w.master()
	for n := range 10 {
		before := w.workers()
		product.Must(w.t, syscall.Kill(master, syscall.SIGHUP))
		product.Eventually(w.t, func() error {
			now := w.workers()
			if len(now) != 2 || slices.ContainsFunc(now, func(pid int) bool { return slices.Contains(before, pid) }) {
				return fmt.Errorf("workers %v, before the reload %v", now, before)
			}
			return nil
		})
		if err := socket.says(fmt.Sprintf("reload %d", n+1)); err != nil {
			w.t.Fatalf("the WebSocket after %d reloads: %v", n+1, err)
		}
	}
	w.change()
	w.changeServed()
	product.Must(w.t, socket.says("and a push"))
	l.stop()
	_ = socket.conn.Close() // lets the old worker that served it exit
	product.Eventually(w.t, func() error {
		if all := w.nginx(); len(all) != 3 {
			return fmt.Errorf("a master and two workers should be left: %v", all)
		}
		return nil
	})
}

// testNginxKilled restarts nginx while no daemon runs. nginx must restore its last state from the state log on disk.
// The next daemon must then need neither a push nor a reload.
func nginxKilled(w *world) {
	w.change()
	w.changeServed()
	w.Stop()
	before := w.mustProxyState()
	l := w.load()
	l.awaitRequests(20)
	l.outage(func() {
		l.kill(w.killNginx)
		w.startNginx()
	})
	if now := w.mustProxyState(); now.Loaded.From != "log" || now.Revision != before.Revision || now.Boot == before.Boot {
		w.t.Errorf("nginx came up with %+v, want revision %d from the state log", now, before.Revision)
	}
	w.changeServed()
	l.awaitRequests(50)
	master := w.master()
	w.start()
	s := w.Await(w.t, "adopted", well)
	if s.Proxy.MasterPID != master || len(s.Reloads) > 0 || s.Pushes > 0 {
		w.t.Errorf("master %d, reloads %v, %d pushes; want %d taken over as it is", s.Proxy.MasterPID, s.Reloads, s.Pushes, master)
	}
	l.stop()
}

// testMasterKilled kills nginx's master. Its workers must keep serving until a new master has taken over their listening sockets.
func masterKilled(w *world) {
	l := w.load()
	l.awaitRequests(20)
	master := w.master()
	killed := time.Now()
	killProcesses(w.t, master)
	s := w.Await(w.t, "a new master", func(s admin.Status) bool { return well(s) && s.Proxy.MasterPID != master })
	w.t.Logf("master replaced in %v", time.Since(killed).Round(time.Millisecond))
	w.onlyOf(s.Proxy.MasterPID)
	l.stop()
}

// awaitOnlyProcessesOf waits until the given master and its workers are the only nginx processes.
func (w *world) onlyOf(master int) {
	w.t.Helper()
	product.Eventually(w.t, func() error {
		for _, p := range w.nginx() {
			if p.pid != master && p.parent != master {
				return fmt.Errorf("a process does not belong to master %d: %v", master, p)
			}
		}
		return nil
	})
}

// testMasterKilledWithoutDaemon kills both the daemon and nginx's master. The next daemon must replace the orphaned workers.
func masterKilledAlone(w *world) {
	l := w.load()
	l.awaitRequests(20)
	w.Kill()
	killProcesses(w.t, w.master())
	l.awaitRequests(50)
	w.change()
	w.start()
	w.changeServed()
	s := w.Await(w.t, "a new master", well)
	w.onlyOf(s.Proxy.MasterPID)
	l.stop()
}

// rawPush is a connection to nginx's control socket on which a test writes HTTP by hand, in order to send incomplete pushes.
type rawPush struct {
	net.Conn
	answer *bufio.Reader
}

func (w *world) rawPush() *rawPush {
	w.t.Helper()
	conn, err := net.Dial("unix", filepath.Join(w.RuntimeDir, "proxy", "control.sock"))
	product.Must(w.t, err)
	product.Must(w.t, conn.SetDeadline(time.Now().Add(product.WaitTimeout)))
	return &rawPush{conn, bufio.NewReader(conn)}
}

// writeHeaders writes the request headers for one part of a push, such as "1/2". pusher identifies the sender, and base is the
// revision that the push builds on.
func (p *rawPush) head(pusher string, revision, base uint64, part string, n int) error {
	_, err := fmt.Fprintf(p, "PUT /v1/state HTTP/1.1\r\nHost: control\r\nContent-Length: %d\r\nX-Headgate-Schema: %d\r\n"+
		"X-Headgate-Pusher: %s\r\nX-Headgate-Revision: %d\r\nX-Headgate-Base: %d\r\nX-Headgate-Part: %s\r\n\r\n",
		n, luastate.Schema, pusher, revision, base, part)
	return err
}

// beginPush sends only the first of two parts. nginx then holds its push lock for this sender, and waits for the second part.
func (w *world) begin(pusher string) *rawPush {
	w.t.Helper()
	revision := w.mustProxyState().Revision
	p, body := w.rawPush(), strayBody()
	product.Must(w.t, errors.Join(p.head(pusher, revision+1, revision, "1/2", len(body)), write(p, body)))
	res, err := http.ReadResponse(p.answer, nil)
	product.Must(w.t, err)
	if _ = res.Body.Close(); res.StatusCode != http.StatusAccepted {
		w.t.Fatalf("the first part got %d", res.StatusCode)
	}
	return p
}

func write(p *rawPush, b []byte) error {
	_, err := p.Write(b)
	return err
}

// unusedRecord returns a valid record for a push. It stores a value that no route refers to, so it does not affect any request.
// The format is: the type 'B', the key's length, the value's length, the key and the value.
func strayBody() []byte {
	key, value := strings.Repeat("ab", 16), bytes.Repeat([]byte("x"), 8<<10)
	record := binary.BigEndian.AppendUint16([]byte{'B'}, uint16(len(key)))
	record = binary.BigEndian.AppendUint32(record, uint32(len(value)))
	return append(append(record, key...), value...)
}

// testWorkersKilledDuringPush kills the workers in the middle of a push. That push must have no effect, and the next push must succeed.
func workerKilledInPush(w *world) {
	l := w.load()
	l.awaitRequests(20)
	revision := w.mustProxyState().Revision
	_ = w.begin("half").Close() // nginx closes the connection after each part
	p, body := w.rawPush(), strayBody()
	defer func() { _ = p.Close() }()
	product.Must(w.t, errors.Join(p.head("half", revision+1, revision, "2/2", len(body)), write(p, body[:9])))
	l.kill(func() { killProcesses(w.t, w.workers()...) })
	if now := w.mustProxyState().Revision; now != revision {
		w.t.Errorf("half a push changed the revision to %d from %d", now, revision)
	}
	w.change()
	w.changeServed()
	l.stop()
	w.Await(w.t, "the next push has succeeded", well)
}

// testTruncatedPush closes the connection in the middle of a push. That push must have no effect, and the next push must succeed.
func pushCut(w *world) {
	l := w.load()
	l.awaitRequests(20)
	revision := w.mustProxyState().Revision
	for _, part := range []string{"1/1", "1/2"} {
		p, body := w.rawPush(), strayBody()
		product.Must(w.t, errors.Join(p.head("cut", revision+1, revision, part, len(body)), write(p, body[:len(body)/2]), p.Close()))
	}
	if now := w.mustProxyState().Revision; now != revision {
		w.t.Errorf("a truncated push changed the revision to %d from %d", now, revision)
	}
	w.change()
	w.changeServed()
	l.stop()
	w.Await(w.t, "the next push has succeeded", well)
}

// testTwoDaemons checks that a second daemon refuses to start. If another sender pushes to nginx anyway, the running daemon must
// report that sender and recover.
func twoDaemons(w *world) {
	l := w.load()
	second := w.Command("run")
	out, err := second.CombinedOutput()
	var exit *exec.ExitError
	if !errors.As(err, &exit) || exit.ExitCode() != 1 || !strings.Contains(string(out), "PID "+strconv.Itoa(w.Cmd.Process.Pid)) ||
		!strings.Contains(string(out), "stop it first") {
		w.t.Errorf("a second daemon says %q and ends with %v; it should be told which PID to stop", out, err)
	}

	// Another sender is in the middle of a push.
	mark := w.mark()
	p := w.begin("rival")
	w.change()
	w.Await(w.t, "the rival is shown", func(s admin.Status) bool { return s.Rival == "rival" })
	w.told(mark, "another daemon pushes to this proxy")
	_ = p.Close()
	w.changeServed()
	w.Await(w.t, "the other sender is no longer reported", well)

	// Another sender completes a push that deletes a hostname. The daemon must restore its own state.
	rival := luapush.New(luapush.Config{Socket: filepath.Join(w.RuntimeDir, "proxy", "control.sock"), Pusher: "usurper"})
	defer rival.Close()
	state := w.mustProxyState()
	ctx, cancel := context.WithTimeout(w.t.Context(), product.WaitTimeout)
	defer cancel()
	next := state.Revision + 1
	_, err = rival.Push(ctx, luapush.Push{Base: state.Revision, Revision: next, Records: []luastate.Record{
		{Op: luastate.OpRevision, Value: strconv.AppendUint(nil, next, 10)},
		{Op: luastate.OpDelete, Key: "host/" + w.changeHost()},
	}})
	product.Must(w.t, err)
	w.Await(w.t, "the usurper is shown", func(s admin.Status) bool { return s.Rival == "usurper" })
	w.changeServed()
	l.stop()
	w.Await(w.t, "the other sender is no longer reported", well)
}

// testNginxBinaryUpgrade starts a new nginx master with SIGUSR2, as nginx's documentation describes.
// The daemon must notice that, push to the new master, and shut down the workers of the old master.
func binaryUpgraded(w *world) {
	l := w.load()
	// nginx ignores SIGUSR2 while the process that started it is still alive, so restart the daemon first.
	w.Kill()
	w.start()
	l.awaitRequests(20)
	before := w.master()
	began := time.Now()
	product.Must(w.t, syscall.Kill(before, syscall.SIGUSR2))
	var after int
	product.Eventually(w.t, func() error {
		masters := w.masters()
		if len(masters) != 2 {
			return fmt.Errorf("masters %v", masters)
		}
		after = masters[0] + masters[1] - before // whichever of the two PIDs is not the old one
		return nil
	})
	w.change() // a change while both masters run
	w.Await(w.t, "handed over", func(s admin.Status) bool { return well(s) && s.Proxy.MasterPID == after })
	w.t.Logf("handed over in %v", time.Since(began).Round(time.Millisecond))
	w.changeServed()
	product.Eventually(w.t, func() error {
		for _, p := range w.nginx() {
			if p.worker() && p.parent == before {
				return fmt.Errorf("the old master has a worker that takes requests: %v", p)
			}
		}
		return nil
	})
	product.Must(w.t, syscall.Kill(before, syscall.SIGQUIT))
	w.onlyOf(after)
	l.awaitRequests(50)
	l.stop()
	if s := w.Await(w.t, "upgraded", well); s.Proxy.Restarts != 0 || s.Proxy.MasterPID != after {
		w.t.Errorf("the proxy was restarted: master %d, want %d", s.Proxy.MasterPID, after)
	}
}
