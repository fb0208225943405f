package relay

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"headgate/sync/stream/relaytls"
)

// tlsChild tracks the child process that does TLS for the relay. Its fields may only be changed while the relay's event loops are paused.
type tlsChild struct {
	args   []string
	needed bool // whether the relay's current configuration uses TLS at all
	// jobSocket is the socket on which connections are sent to the child, or noFD while there is no child. Closing it, as an upgrade does,
	// tells the child to exit after its last connection.
	jobSocket int
	// pids lists the running children, the newest last. The older children only finish their open connections.
	pids    []int
	failing bool
}

func (r *relay) superviseTLSChild() {
	c := &r.tlsChild
	var running []int
	for i, pid := range c.pids {
		var status unix.WaitStatus
		// Older children are expected to exit, so only the exit of the current one is handled.
		exitedPID, err := unix.Wait4(pid, &status, unix.WNOHANG, nil)
		isCurrentChild := i == len(c.pids)-1 && c.jobSocket != noFD
		switch {
		case exitedPID == 0 && err == nil:
			running = append(running, pid)
		case isCurrentChild:
			r.log.Error("the TLS process has ended, and its connections with it", "pid", pid, "exitCode", status.ExitStatus(),
				"signal", int(status.Signal()))
			c.retire()
		}
	}
	c.pids = running
	if !c.needed {
		c.retire()
	} else if c.jobSocket == noFD {
		err := c.start()
		if err != nil && !c.failing {
			r.log.Error("cannot start the TLS process", "err", err)
		}
		c.failing = err != nil
	}
}

func (c *tlsChild) start() error {
	if len(c.args) == 0 {
		return errors.New("no command is configured for the TLS process")
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|socketFlags, 0)
	if err != nil {
		return err
	}
	relayEnd, childEnd := pair[0], pair[1]
	defer closeFD(childEnd)
	const sendBufferBytes = 4 << 20
	trySetOption(relayEnd, unix.SOL_SOCKET, unix.SO_SNDBUF, sendBufferBytes)
	const stdout, stderr = 1, 2
	// Run /proc/self/exe, because the binary on disk may have been replaced by another release.
	pid, err := syscall.ForkExec("/proc/self/exe", slices.Concat(os.Args[:1], c.args),
		&syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{uintptr(childEnd), stdout, stderr}})
	if err != nil {
		closeFD(relayEnd)
		return err
	}
	c.jobSocket = relayEnd
	c.pids = append(c.pids, pid)
	return nil
}

func (c *tlsChild) retire() {
	if c.jobSocket != noFD {
		closeFD(c.jobSocket)
		c.jobSocket = noFD
	}
}

// sendSocket sends a copy of the socket fd to the child, and returns a Unix socket that carries the connection's plaintext. preface holds
// the bytes already read from a client, or the bytes to send to a backend before the handshake.
func (c *tlsChild) sendSocket(fd int, settings *tlsSettings, preface []byte) (int, error) {
	file, settingsHash, err := settings.open()
	if err != nil {
		return noFD, err
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|socketFlags, 0)
	if err != nil {
		return noFD, err
	}
	relayEnd, childEnd := pair[0], pair[1]
	defer closeFD(childEnd)
	// The message's data is the hash of the settings, followed by the preface. Three descriptors are attached: the TLS socket, the child's end
	// of the plaintext socket, and the settings file.
	descriptors := unix.UnixRights(fd, childEnd, int(file.Fd()))
	if err := unix.Sendmsg(c.jobSocket, append(settingsHash[:], preface...), descriptors, nil, unix.MSG_NOSIGNAL); err != nil {
		closeFD(relayEnd)
		return noFD, fmt.Errorf("the TLS process does not take the connection: %w", err)
	}
	return relayEnd, nil
}

// tlsSettings holds the TLS settings for one Gateway listener, or for connecting to backends. They are passed to the child in an in-memory
// file (memfd), which is created for the first connection that needs it.
type tlsSettings struct {
	relaytls.Settings

	mu          sync.Mutex // guards the fields below, because several event loops may call open at once
	file        *os.File
	contentHash relaytls.ID
}

func (s *tlsSettings) open() (*os.File, relaytls.ID, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.file != nil {
		return s.file, s.contentHash, nil
	}
	fd, err := unix.MemfdCreate("relay-tls", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, s.contentHash, err
	}
	file := os.NewFile(uintptr(fd), "settings")
	encoded, _ := json.Marshal(s.Settings) // these types always marshal
	if _, err := file.Write(encoded); err != nil {
		return nil, s.contentHash, errors.Join(err, file.Close())
	}
	s.file, s.contentHash = file, sha256.Sum256(encoded)
	return s.file, s.contentHash, nil
}

func (r *relay) updateTLS(t *Table) {
	for _, s := range r.tlsSettings {
		if s.file != nil {
			_ = s.file.Close() // closing an in-memory file loses no data
		}
	}
	r.tlsSettings = map[tlsSettingsKey]*tlsSettings{}
	for id, backendTLS := range t.Identities {
		r.tlsSettings[tlsSettingsKey{identity: id}] = &tlsSettings{Settings: relaytls.Settings{Peer: backendTLS}}
	}
	for _, s := range t.Streams {
		server := relaytls.Settings{OnlyTLS13: t.OnlyTLS13}
		for _, id := range s.Certificates {
			if c, found := t.Certificates[id]; found {
				server.Certificates = append(server.Certificates, c)
			}
		}
		if server.Certificates != nil {
			r.tlsSettings[tlsSettingsKey{listener: s.Listener}] = &tlsSettings{Settings: server}
		}
	}
	r.tlsChild.needed = len(r.tlsSettings) > 0
	r.superviseTLSChild()
}
