package acme

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/mholt/acmez/v3"
	"github.com/mholt/acmez/v3/acme"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"headgate/component"
	"headgate/component/acme/replica"
	"headgate/internal/lazyregexp"
	"headgate/internal/retry"
	"headgate/internal/statefile"
)

// challenges makes this host respond to the CA's HTTP-01 and TLS-ALPN-01 challenges. The CA may contact any gateway host, not only the host
// that placed the order. So the current challenge is in the name's replicated record.
type challenges struct {
	store     *replica.Store
	setTokens func(context.Context, map[string]string) error // sends the proxy its HTTP-01 responses, by "name/token"
	now       func() time.Time

	mu         sync.Mutex // guards the fields below, and serializes the calls of setTokens
	sentTokens map[string]string
	sentAt     time.Time
}

// A host that dies during an order leaves its challenge behind, so old challenges are ignored.
func (c *challenges) activeChallenge(r *replica.Record) replica.Challenge {
	if c.now().Sub(r.State.Started) > 2*orderTimeout {
		return replica.Challenge{}
	}
	return r.State.Challenge
}

// Unchanged tokens are resent after a second, because a restarted proxy has none.
func (c *challenges) syncTokens(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	tokens := map[string]string{}
	for _, r := range c.store.All() {
		if ch := c.activeChallenge(r); ch.Type == acme.ChallengeTypeHTTP01 {
			tokens[r.Name+"/"+ch.Token] = ch.KeyAuthorization
		}
	}
	unchanged := maps.Equal(tokens, c.sentTokens)
	resendIsDue := len(tokens) > 0 && time.Since(c.sentAt) >= time.Second
	if unchanged && !resendIsDue {
		return nil
	}
	if err := c.setTokens(ctx, tokens); err != nil {
		return fmt.Errorf("the challenge token cannot be sent to the proxy: %w", err)
	}
	c.sentTokens = tokens
	c.sentAt = time.Now()
	return nil
}

type sharedSolver struct {
	*Manager
	name string
	// replicationErr is set if some host cannot respond to the challenge. The order continues, because the CA may contact another host.
	replicationErr error
}

var validToken = lazyregexp.New(`^[A-Za-z0-9_-]{1,256}$`)

func (s *sharedSolver) Present(ctx context.Context, challenge acme.Challenge) error {
	if !validToken.MatchString(challenge.Token) {
		return errors.New("the CA's token is not valid")
	}
	r, err := s.editRecord(ctx, s.name, func(r *replica.Record) error {
		r.State.Challenge = replica.Challenge{Type: challenge.Type, Token: challenge.Token, KeyAuthorization: challenge.KeyAuthorization}
		return s.checkOwnLock(r)
	})
	// A nil record means that the edit itself has failed. With a record, err only says that another host was not reached.
	if r == nil {
		return err
	}
	s.replicationErr = err
	// The other hosts must have the challenge before the CA validates. If the hosts have a direct channel, editRecord has already waited for
	// their confirmation. If they share records only through Kubernetes Secrets, nothing confirms the delivery, so pause for a moment.
	hasGroupChannel := s.cfg.Group != nil
	sharesThroughSecrets := s.cfg.Cluster != nil
	if sharesThroughSecrets && !hasGroupChannel {
		retry.Sleep(ctx, time.Second)
	}
	mayHaveOtherHosts := hasGroupChannel || sharesThroughSecrets
	err = s.challenges.syncTokens(ctx)
	if err != nil && mayHaveOtherHosts {
		// The local proxy has failed, but there may be other hosts. Continue, because the CA may contact one of them.
		s.replicationErr = fmt.Errorf("edge host %s has not taken the challenge: %w", s.cfg.Host, err)
		return nil
	}
	return err
}

// CleanUp does nothing, because the challenge is removed from the record when the order ends.
func (*sharedSolver) CleanUp(context.Context, acme.Challenge) error { return nil }

const (
	handshakeTimeout = 10 * time.Second
	maxHandshakes    = 64
	maxHelloBytes    = 64 << 10
)

// listenForHandshakes opens a Unix socket that all local users may connect to, because the proxy runs as another user. That is safe,
// because the responses to challenges are public anyway.
func listenForHandshakes(path string) (*net.UnixListener, error) {
	err := statefile.Remove(path)
	if err != nil {
		return nil, err
	}
	listener, err := net.ListenUnix("unixpacket", &net.UnixAddr{Name: path})
	if err != nil {
		return nil, fmt.Errorf("listen for TLS-ALPN-01: %w", err)
	}
	if err := os.Chmod(path, 0o666); err != nil {
		return nil, errors.Join(fmt.Errorf("set the mode of the TLS-ALPN-01 socket: %w", err), listener.Close())
	}
	return listener, nil
}

func (c *challenges) handshakeTask(path string) component.Task {
	var listener *net.UnixListener
	return component.Task{
		Start: func(context.Context) (err error) {
			listener, err = listenForHandshakes(path)
			return err
		},
		Run: func(ctx context.Context) error {
			c.serveHandshakes(ctx, listener)
			return nil
		},
	}
}

// serveHandshakes completes TLS-ALPN-01 handshakes for the proxy, because nginx cannot negotiate the protocol of RFC 8737.
func (c *challenges) serveHandshakes(ctx context.Context, listener *net.UnixListener) {
	context.AfterFunc(ctx, func() { _ = listener.Close() })
	var serving errgroup.Group
	serving.SetLimit(maxHandshakes)
	for ctx.Err() == nil {
		proxyConn, err := listener.AcceptUnix()
		if err != nil {
			retry.Sleep(ctx, minPeriod) // a short pause, so that a lasting error cannot make the loop spin
			continue
		}
		serving.Go(func() error {
			client, hello := receiveConnection(proxyConn)
			if client != nil {
				c.completeHandshake(ctx, client, hello)
			}
			return nil
		})
	}
	_ = serving.Wait() // the goroutines always return nil
}

// receiveConnection reads one message from the proxy. It carries the client's file descriptor, a header line, and the ClientHello that
// the proxy has already read. client is nil if the message has no usable descriptor.
func receiveConnection(proxyConn *net.UnixConn) (client net.Conn, hello []byte) {
	defer proxyConn.Close()
	_ = proxyConn.SetDeadline(time.Now().Add(time.Second))
	message := make([]byte, maxHelloBytes)
	// There is room for one descriptor of 4 bytes. The kernel closes any further descriptors.
	control := make([]byte, unix.CmsgLen(4))
	n, controlBytes, _, _, err := proxyConn.ReadMsgUnix(message, control)
	if err != nil {
		return nil, nil
	}
	controlMessages, _ := unix.ParseSocketControlMessage(control[:controlBytes])
	if len(controlMessages) == 0 {
		return nil, nil
	}
	descriptors, _ := unix.ParseUnixRights(&controlMessages[0])
	for _, fd := range descriptors { // at most one
		file := os.NewFile(uintptr(fd), "client")
		client, _ = net.FileConn(file)
		_ = file.Close() // FileConn has duplicated the descriptor.
	}
	_, hello, _ = bytes.Cut(message[:n], []byte("\n"))
	return client, hello
}

type replayConn struct {
	net.Conn
	reader io.Reader
}

func (r replayConn) Read(into []byte) (int, error) { return r.reader.Read(into) }

func (c *challenges) completeHandshake(ctx context.Context, client net.Conn, hello []byte) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	conn := replayConn{Conn: client, reader: io.MultiReader(bytes.NewReader(hello), client)}
	server := tls.Server(conn, &tls.Config{
		NextProtos: []string{acmez.ACMETLS1Protocol},
		GetCertificate: func(h *tls.ClientHelloInfo) (*tls.Certificate, error) {
			name := strings.ToLower(h.ServerName)
			challenge := c.activeChallenge(c.store.Get(name))
			if challenge.Type != acme.ChallengeTypeTLSALPN01 {
				return nil, errors.New("no TLS-ALPN-01 challenge is pending for this hostname")
			}
			return acmez.TLSALPN01ChallengeCert(
				acme.Challenge{Identifier: acme.Identifier{Type: "dns", Value: name}, KeyAuthorization: challenge.KeyAuthorization})
		},
	})
	_ = server.HandshakeContext(ctx) // the CA reports a failure in the result of the order
	_ = server.Close()
}
