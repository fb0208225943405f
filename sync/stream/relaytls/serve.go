// Package relaytls is `headgate stream tls`, the child of the stream process that encrypts and decrypts. It gets a socket that
// carries TLS, and a Unix socket for the plain text. The state of TLS cannot be passed on to another binary, so after an upgrade the
// old child stays until its last connection has ended. docs/design/0016-the-stream-process.md explains the choice.
package relaytls

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// A job is one message on a SOCK_SEQPACKET socket: an ID and a preface, with three descriptors. These are the socket with TLS, the one
// for the plain text, and a file with the Settings in JSON. A server takes the preface for the first bytes of its client; a client
// sends it before the handshake.
//
// After the handshake, the plain socket gets the byte Established, or else the text of an error.
const (
	Established      = 0
	HandshakeTimeout = 10 * time.Second

	jobFiles    = 3
	maxJobBytes = 192 << 10
	// maxConfigs bounds the parsed Settings that are kept.
	maxConfigs = 1024
)

// ID is the hash of encoded Settings.
type ID = [sha256.Size]byte

// Serve does the jobs that arrive on a socket. It returns when the sender has gone and all connections have ended, or when ctx ends.
func Serve(ctx context.Context, socket *os.File) error {
	jobs, err := adopt[*net.UnixConn](socket)
	if err != nil {
		return fmt.Errorf("only the stream process can start this command: %w", err)
	}
	var running sync.WaitGroup
	defer running.Wait()
	defer func() { _ = jobs.Close() }() // only read from
	defer context.AfterFunc(ctx, func() { _ = jobs.Close() })()
	known := configs{}
	message := make([]byte, maxJobBytes)
	control := make([]byte, unix.CmsgSpace(4*jobFiles))
	for {
		n, controlLength, _, _, err := jobs.ReadMsgUnix(message, control)
		switch {
		case errors.Is(err, io.EOF), errors.Is(err, net.ErrClosed):
			return nil
		case err != nil:
			return fmt.Errorf("receive a connection: %w", err)
		}
		if t := known.take(message[:n], filesOf(control[:controlLength])); t != nil {
			running.Go(func() { t.run(ctx) })
		}
	}
}

func filesOf(control []byte) (files []*os.File) {
	messages, _ := unix.ParseSocketControlMessage(control) // the caller counts the files
	for i := range messages {
		fds, _ := unix.ParseUnixRights(&messages[i])
		for _, fd := range fds {
			files = append(files, os.NewFile(uintptr(fd), "job"))
		}
	}
	return files
}

// adopt turns a file into a connection, and closes the file.
func adopt[T net.Conn](file *os.File) (T, error) {
	c, err := net.FileConn(file)
	_ = file.Close() // c has its own descriptor
	typed, ok := c.(T)
	if err == nil && !ok {
		err = errors.Join(errors.New("wrong kind of socket"), c.Close())
	}
	return typed, err
}

// config is parsed Settings, or why they cannot be used.
type config struct {
	tls    *tls.Config
	client bool
	err    error
}

type configs map[ID]config

// take closes the files. It returns nil if the process has run out of descriptors.
func (all configs) take(message []byte, files []*os.File) *tunnel {
	defer func() {
		for _, f := range files {
			_ = f.Close()
		}
	}()
	if len(files) != jobFiles || len(message) < len(ID{}) {
		return nil
	}
	outer, err := adopt[*net.TCPConn](files[0])
	if err != nil {
		return nil
	}
	plain, err := adopt[*net.UnixConn](files[1])
	if err != nil {
		_ = outer.Close()
		return nil
	}
	return &tunnel{TCPConn: outer, plain: plain, preface: bytes.Clone(message[len(ID{}):]), config: all.get(ID(message), files[2])}
}

func (all configs) get(id ID, file *os.File) config {
	c, known := all[id]
	if known {
		return c
	}
	var s Settings
	if c.err = json.NewDecoder(io.NewSectionReader(file, 0, math.MaxInt64)).Decode(&s); c.err == nil {
		c.client = s.Peer != nil
		c.tls, c.err = s.config()
	}
	for other := range all {
		if len(all) < maxConfigs {
			break
		}
		delete(all, other)
	}
	all[id] = c
	return c
}
