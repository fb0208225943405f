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

// This file has the chaos scenarios for nginx and for the daemon that configures it.

// testDaemonKilled checks that nginx keeps serving without the daemon, and that the next daemon adopts it without a reload.
func testDaemonKilled(env *environment) {
	clients := env.startDefaultLoad()
	clients.awaitRequests(20)
	master := env.awaitSingleMaster()
	env.Kill()
	clients.awaitRequests(100)
	if now := env.awaitSingleMaster(); now != master {
		env.t.Errorf("the master was %d and is %d now that the daemon is dead", master, now)
	}
	env.applyChange()
	env.startDaemon()
	env.awaitChangeServed()
	s := env.Await(env.t, "adopted", isHealthy)
	if s.Proxy.MasterPID != master || len(s.Reloads) > 0 {
		env.t.Errorf("master %d, reloads %v; want the master %d taken over without one", s.Proxy.MasterPID, s.Reloads, master)
	}
	clients.stopAndCheck()
}

func testWebSocketSurvivesReloads(env *environment) {
	clients := env.startDefaultLoad()
	socket := openWebSocket(env.t, env.HTTP, "plain.test")
	master := env.awaitSingleMaster()
	for n := range 10 {
		before := env.workerPIDs()
		product.Must(env.t, syscall.Kill(master, syscall.SIGHUP))
		product.Eventually(env.t, func() error {
			now := env.workerPIDs()
			oldWorkerIsActive := slices.ContainsFunc(now, func(pid int) bool { return slices.Contains(before, pid) })
			if len(now) != 2 || oldWorkerIsActive {
				return fmt.Errorf("workers %v, before the reload %v", now, before)
			}
			return nil
		})
		if err := socket.checkEcho(fmt.Sprintf("reload %d", n+1)); err != nil {
			env.t.Fatalf("the WebSocket after %d reloads: %v", n+1, err)
		}
	}
	env.applyChange()
	env.awaitChangeServed()
	product.Must(env.t, socket.checkEcho("and a push"))
	clients.stopAndCheck()
	_ = socket.conn.Close() // lets the old worker that served it exit
	product.Eventually(env.t, func() error {
		if all := env.nginxProcesses(); len(all) != 3 {
			return fmt.Errorf("a master and two workers should be left: %v", all)
		}
		return nil
	})
}

// testNginxKilled restarts nginx while no daemon runs. nginx must restore its last state from the state log on disk.
// The next daemon must then need neither a push nor a reload.
func testNginxKilled(env *environment) {
	env.applyChange()
	env.awaitChangeServed()
	env.Stop()
	before := env.mustProxyState()
	clients := env.startDefaultLoad()
	clients.awaitRequests(20)
	// Excuse two kinds of failures: the requests in flight while nginx is killed, and refused connections until it is back.
	clients.allowOutage(func() {
		clients.allowInFlightFailures(env.killNginx)
		env.startNginx()
	})
	after := env.mustProxyState()
	if after.Boot == before.Boot {
		env.t.Errorf("nginx still has the boot ID %v, want a new ID after the restart", after.Boot)
	}
	if after.Loaded.From != "log" || after.Revision != before.Revision {
		env.t.Errorf("nginx came up with %+v, want revision %d from the state log", after, before.Revision)
	}
	env.awaitChangeServed()
	clients.awaitRequests(50)
	master := env.awaitSingleMaster()
	env.startDaemon()
	s := env.Await(env.t, "adopted", isHealthy)
	if s.Proxy.MasterPID != master || len(s.Reloads) > 0 || s.Pushes > 0 {
		env.t.Errorf("master %d, reloads %v, %d pushes; want %d taken over as it is", s.Proxy.MasterPID, s.Reloads, s.Pushes, master)
	}
	clients.stopAndCheck()
}

// testMasterKilled kills nginx's master. Its workers must keep serving until a new master has taken over their listening sockets.
func testMasterKilled(env *environment) {
	clients := env.startDefaultLoad()
	clients.awaitRequests(20)
	master := env.awaitSingleMaster()
	killed := time.Now()
	killProcesses(env.t, master)
	s := env.Await(env.t, "a new master", func(s admin.Status) bool { return isHealthy(s) && s.Proxy.MasterPID != master })
	env.t.Logf("master replaced in %v", time.Since(killed).Round(time.Millisecond))
	env.awaitOnlyProcessesOf(s.Proxy.MasterPID)
	clients.stopAndCheck()
}

func (e *environment) awaitOnlyProcessesOf(master int) {
	e.t.Helper()
	product.Eventually(e.t, func() error {
		for _, p := range e.nginxProcesses() {
			if p.pid != master && p.parent != master {
				return fmt.Errorf("a process does not belong to master %d: %v", master, p)
			}
		}
		return nil
	})
}

// testMasterKilledWithoutDaemon kills both the daemon and nginx's master. The next daemon must replace the orphaned workers.
func testMasterKilledWithoutDaemon(env *environment) {
	clients := env.startDefaultLoad()
	clients.awaitRequests(20)
	env.Kill()
	killProcesses(env.t, env.awaitSingleMaster())
	clients.awaitRequests(50)
	env.applyChange()
	env.startDaemon()
	env.awaitChangeServed()
	s := env.Await(env.t, "a new master", isHealthy)
	env.awaitOnlyProcessesOf(s.Proxy.MasterPID)
	clients.stopAndCheck()
}

// rawPush is a connection to nginx's control socket on which a test writes HTTP by hand, in order to send incomplete pushes.
type rawPush struct {
	net.Conn
	responses *bufio.Reader
}

func (e *environment) dialControlSocket() *rawPush {
	e.t.Helper()
	conn, err := net.Dial("unix", filepath.Join(e.RuntimeDir, "proxy", "control.sock"))
	product.Must(e.t, err)
	product.Must(e.t, conn.SetDeadline(time.Now().Add(product.WaitTimeout)))
	return &rawPush{conn, bufio.NewReader(conn)}
}

// writeHeaders writes the request headers for one part of a push, such as "1/2". pusher identifies the sender, and base is the
// revision that the push builds on.
func (p *rawPush) writeHeaders(pusher string, revision, base uint64, part string, contentLength int) error {
	_, err := fmt.Fprintf(p, "PUT /v1/state HTTP/1.1\r\nHost: control\r\nContent-Length: %d\r\nX-Headgate-Schema: %d\r\n"+
		"X-Headgate-Pusher: %s\r\nX-Headgate-Revision: %d\r\nX-Headgate-Base: %d\r\nX-Headgate-Part: %s\r\n\r\n",
		contentLength, luastate.Schema, pusher, revision, base, part)
	return err
}

// beginPush sends only the first of two parts. nginx then waits up to 10 seconds for the second part, and rejects the pushes of other
// senders meanwhile.
func (e *environment) beginPush(pusher string) *rawPush {
	e.t.Helper()
	revision := e.mustProxyState().Revision
	p := e.dialControlSocket()
	body := unusedRecord()
	product.Must(e.t, p.writeHeaders(pusher, revision+1, revision, "1/2", len(body)))
	product.Must(e.t, writeBody(p, body))
	res, err := http.ReadResponse(p.responses, nil)
	product.Must(e.t, err)
	_ = res.Body.Close()
	if res.StatusCode != http.StatusAccepted {
		e.t.Fatalf("the first part got %d", res.StatusCode)
	}
	return p
}

func writeBody(p *rawPush, b []byte) error {
	_, err := p.Write(b)
	return err
}

// unusedRecord returns a valid record for a push. It stores a value that no route refers to, so it does not affect any request.
// The format is: the type 'B' (for "body"), the key's length, the value's length, the key and the value.
func unusedRecord() []byte {
	key, value := strings.Repeat("ab", 16), bytes.Repeat([]byte("x"), 8<<10)
	record := binary.BigEndian.AppendUint16([]byte{'B'}, uint16(len(key)))
	record = binary.BigEndian.AppendUint32(record, uint32(len(value)))
	record = append(record, key...)
	return append(record, value...)
}

// testWorkersKilledDuringPush kills the workers in the middle of a push. That push must have no effect, and the next push must succeed.
func testWorkersKilledDuringPush(env *environment) {
	clients := env.startDefaultLoad()
	clients.awaitRequests(20)
	revision := env.mustProxyState().Revision
	// nginx closes the connection after each part, so part 2 needs a new connection.
	_ = env.beginPush("half").Close()
	p := env.dialControlSocket()
	defer func() { _ = p.Close() }()
	body := unusedRecord()
	product.Must(env.t, p.writeHeaders("half", revision+1, revision, "2/2", len(body)))
	product.Must(env.t, writeBody(p, body[:9])) // only the first bytes, so that a worker waits for the rest
	clients.allowInFlightFailures(func() { killProcesses(env.t, env.workerPIDs()...) })
	if now := env.mustProxyState().Revision; now != revision {
		env.t.Errorf("half a push changed the revision to %d from %d", now, revision)
	}
	env.applyChange()
	env.awaitChangeServed()
	clients.stopAndCheck()
	env.Await(env.t, "the next push has succeeded", isHealthy)
}

// testTruncatedPush closes the connection in the middle of a push. That push must have no effect, and the next push must succeed.
func testTruncatedPush(env *environment) {
	clients := env.startDefaultLoad()
	clients.awaitRequests(20)
	revision := env.mustProxyState().Revision
	for _, part := range []string{"1/1", "1/2"} { // a push of one part, and the first of two parts
		p := env.dialControlSocket()
		body := unusedRecord()
		product.Must(env.t, p.writeHeaders("cut", revision+1, revision, part, len(body)))
		product.Must(env.t, writeBody(p, body[:len(body)/2]))
		product.Must(env.t, p.Close())
	}
	if now := env.mustProxyState().Revision; now != revision {
		env.t.Errorf("a truncated push changed the revision to %d from %d", now, revision)
	}
	env.applyChange()
	env.awaitChangeServed()
	clients.stopAndCheck()
	env.Await(env.t, "the next push has succeeded", isHealthy)
}

// testTwoDaemons checks that a second daemon refuses to start. If another sender pushes to nginx anyway, the running daemon must report
// that sender and recover.
func testTwoDaemons(env *environment) {
	clients := env.startDefaultLoad()
	second := env.Command("run")
	out, err := second.CombinedOutput()
	var exit *exec.ExitError
	if !errors.As(err, &exit) || exit.ExitCode() != 1 {
		env.t.Errorf("a second daemon ends with %v, want exit status 1", err)
	}
	runningPID := "PID " + strconv.Itoa(env.Cmd.Process.Pid)
	if !strings.Contains(string(out), runningPID) || !strings.Contains(string(out), "stop it first") {
		env.t.Errorf("a second daemon says %q, want the advice to stop %s first", out, runningPID)
	}

	logOffset := env.logOffset()
	rivalPush := env.beginPush("rival")
	env.applyChange()
	env.Await(env.t, "the rival is shown", func(s admin.Status) bool { return s.RivalDaemon == "rival" })
	env.awaitLog(logOffset, "another daemon pushes to this proxy")
	_ = rivalPush.Close() // the rival never sends its second part, so the daemon can push once nginx has stopped waiting for it
	env.awaitChangeServed()
	env.Await(env.t, "the other sender is no longer reported", isHealthy)

	// The sender "usurper" completes a push with two records: one commits the next revision, and one deletes a hostname. The daemon must
	// notice that, and restore its own state.
	usurper := luapush.New(luapush.Config{Socket: filepath.Join(env.RuntimeDir, "proxy", "control.sock"), Pusher: "usurper"})
	defer usurper.Close()
	state := env.mustProxyState()
	ctx, cancel := context.WithTimeout(env.t.Context(), product.WaitTimeout)
	defer cancel()
	next := state.Revision + 1
	_, err = usurper.Push(ctx, luapush.Push{Base: state.Revision, Revision: next, Records: []luastate.Record{
		{Op: luastate.OpRevision, Value: strconv.AppendUint(nil, next, 10)},
		{Op: luastate.OpDeletePointer, Key: "host/" + env.lastChangeHost()},
	}})
	product.Must(env.t, err)
	env.Await(env.t, "the usurper is shown", func(s admin.Status) bool { return s.RivalDaemon == "usurper" })
	env.awaitChangeServed()
	clients.stopAndCheck()
	env.Await(env.t, "the other sender is no longer reported", isHealthy)
}

// testNginxBinaryUpgrade starts a new nginx master with SIGUSR2, as nginx's documentation describes.
// The daemon must notice that, push to the new master, and shut down the old one.
func testNginxBinaryUpgrade(env *environment) {
	clients := env.startDefaultLoad()
	// nginx ignores SIGUSR2 while the process that started it is still alive, so restart the daemon first.
	env.Kill()
	env.startDaemon()
	clients.awaitRequests(20)
	oldMaster := env.awaitSingleMaster()
	began := time.Now()
	product.Must(env.t, syscall.Kill(oldMaster, syscall.SIGUSR2))
	var newMaster int
	product.Eventually(env.t, func() error {
		masters := env.masterPIDs()
		if len(masters) != 2 {
			return fmt.Errorf("masters %v", masters)
		}
		newMaster = masters[0]
		if newMaster == oldMaster {
			newMaster = masters[1]
		}
		return nil
	})
	env.applyChange() // a change while both masters run
	env.Await(env.t, "handed over", func(s admin.Status) bool { return isHealthy(s) && s.Proxy.MasterPID == newMaster })
	env.t.Logf("handed over in %v", time.Since(began).Round(time.Millisecond))
	env.awaitChangeServed()
	product.Eventually(env.t, func() error {
		for _, p := range env.nginxProcesses() {
			if p.isActiveWorker() && p.parent == oldMaster {
				return fmt.Errorf("the old master has a worker that takes requests: %v", p)
			}
		}
		return nil
	})
	env.awaitOnlyProcessesOf(newMaster)
	clients.awaitRequests(50)
	clients.stopAndCheck()
	if s := env.Await(env.t, "upgraded", isHealthy); s.Proxy.Restarts != 0 || s.Proxy.MasterPID != newMaster {
		env.t.Errorf("the proxy was restarted: master %d, want %d", s.Proxy.MasterPID, newMaster)
	}
}
