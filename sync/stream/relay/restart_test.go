package relay

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"headgate/gateway/model"
)

// The relay is stopped and started several times, while a TCP connection and a UDP session stay open. The test pods reply with their
// name and echo their input. An empty last argument of sendAndExpect means that the connection must be closed.
func TestARestartKeepsConnections(t *testing.T) {
	l, c := lab{t, t.TempDir()}, Config{MaxConnections: 100}
	// Imitate systemd's file descriptor store: duplicate the descriptors of the stopping relay, and pass them to the next relay.
	c.Keep = func(fds map[int]int) (err error) {
		c.Kept = map[int]int{}
		for key, fd := range fds {
			if c.Kept[key], err = unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0); err != nil {
				return err
			}
		}
		return nil
	}
	stop := l.run(c)
	tcp, udp := l.stream(model.TCP, l.pod("a")), l.stream(model.UDP, l.udpPod("a"))
	l.load(tcp, udp)
	connection, session := l.dial(tcp), l.dial(udp)
	l.expect(connection, "", "a\n")
	l.expect(session, "1", "a1")

	// Connections and data that arrive while no relay is running are served after the restart.
	stop()
	meanwhile := l.dial(tcp)
	_, err := io.WriteString(connection, "sent meanwhile")
	l.check(err)
	stop = l.run(c)
	l.expect(connection, "", "sent meanwhile")
	l.expect(meanwhile, "", "a\n")
	l.expect(session, "2", "a2")

	// A restart recreates a deleted control socket.
	l.check(os.Remove(filepath.Join(l.dir, controlSocket)))
	stop()
	stop = l.run(c)
	l.expect(connection, "again", "again")
	l.await("the socket is back, and the counters go on", func(got []StreamStatus) bool { return got[0].Active == 2 && got[1].Connections == 1 })

	// While the relay is stopped, the daemon changes the stored table (the relay's configuration). During the next stop it deletes the table.
	stop()
	c.TableFile, tcp.Peers = filepath.Join(l.dir, "streams.json"), peersAt(l.pod("b"))
	table, err := json.Marshal(Table{Streams: []Stream{tcp}})
	l.check(errors.Join(err, os.WriteFile(c.TableFile, table, 0o600)))
	stop = l.run(c)
	l.expect(l.dial(tcp), "", "b\n")
	stop()
	l.check(os.Remove(c.TableFile))
	c.Keep = nil // so the final stop closes the connections
	stop = l.run(c)
	l.expect(l.dial(tcp), "", "")
	l.expect(connection, "still", "still")

	stop()
	l.expect(connection, "", "")
}
