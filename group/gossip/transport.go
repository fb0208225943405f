package gossip

import (
	"fmt"
	"io"
	"log"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// transport wraps the network transport of memberlist, the gossip library, for two purposes:
//   - memberlist and headgate's TLS channel between hosts share the TCP port. The transport routes each connection by its first bytes.
//   - memberlist labels its traffic with the name of the group. The transport drops traffic with another label, and reports the sender.
type transport struct {
	*memberlist.NetTransport
	label           string // the name of this host's group
	recordCondition func(kind Kind, peer, message string)
	serveTLS        func(net.Conn)
	packets         chan *memberlist.Packet
	streams         chan net.Conn
	dispatchSlots   chan struct{} // a semaphore that limits concurrent calls of dispatch
	done            chan struct{}
	closing         sync.Once
	running         sync.WaitGroup
}

const (
	maxConcurrentDispatches = 32
	headerTimeout           = time.Second
)

func newTransport(cfg Config, logger *log.Logger) (*transport, error) { //nolint:forbidigo // the type that memberlist asks for
	inner, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{
		BindAddrs: []string{cfg.Bind.Addr().String()}, BindPort: int(cfg.Bind.Port()), Logger: logger,
	})
	if err != nil {
		return nil, bindError(cfg, err)
	}
	return &transport{
		NetTransport: inner, label: cfg.Cluster,
		packets: make(chan *memberlist.Packet), streams: make(chan net.Conn),
		dispatchSlots: make(chan struct{}, maxConcurrentDispatches), done: make(chan struct{}),
	}, nil
}

func bindError(cfg Config, err error) error {
	err = fmt.Errorf("listen for gossip on %s (TCP and UDP): %w", cfg.Bind, err)
	switch {
	case strings.Contains(err.Error(), "address already in use"):
		return fmt.Errorf("%w: another process has the port; stop it, or write another port on all hosts", err)
	case strings.Contains(err.Error(), "cannot assign requested address"):
		return fmt.Errorf("%w: this host does not have the address", err)
	}
	return err
}

func (t *transport) start(recordCondition func(Kind, string, string), serveTLS func(net.Conn)) {
	t.recordCondition = recordCondition
	t.serveTLS = serveTLS
	t.running.Go(t.forwardPackets)
	t.running.Go(t.forwardStreams)
}

func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }

func (t *transport) StreamCh() <-chan net.Conn { return t.streams }

// Shutdown stops the listeners before the forwarding goroutines, so that a listener never blocks on a channel that has no reader.
func (t *transport) Shutdown() error {
	var err error
	t.closing.Do(func() {
		err = t.NetTransport.Shutdown()
		close(t.done)
		t.running.Wait()
	})
	return err
}

func (t *transport) forwardPackets() {
	for {
		select {
		case <-t.done:
			return
		case p := <-t.NetTransport.PacketCh():
			if !t.checkPacketLabel(p) {
				continue
			}
			select {
			case t.packets <- p:
			case <-t.done:
				return
			}
		}
	}
}

func (t *transport) checkPacketLabel(p *memberlist.Packet) bool {
	label := parseLabel(p.Buf)
	if label == t.label {
		return true
	}
	t.recordCondition(OtherCluster, hostOf(p.From.String()), t.describeForeignLabel(label))
	return false
}

func (t *transport) describeForeignLabel(label string) string {
	if label == "" {
		return "a packet without a group name arrived at the gossip port: its sender is not headgate"
	}
	return fmt.Sprintf("gossip of the group %q arrives at this host, which is in the group %q: "+
		"write the same gossip.group, or keep the groups apart",
		label, t.label)
}

func (t *transport) forwardStreams() {
	for {
		select {
		case <-t.done:
			return
		case conn := <-t.NetTransport.StreamCh():
			t.startDispatch(conn)
		}
	}
}

// A legitimate peer will retry a connection that is closed for lack of a slot.
func (t *transport) startDispatch(conn net.Conn) {
	select {
	case t.dispatchSlots <- struct{}{}:
		t.running.Go(func() {
			defer func() { <-t.dispatchSlots }()
			t.dispatch(conn)
		})
	default:
		_ = conn.Close()
	}
}

// memberlist's label header consists of labelMarker, one byte with the label's length, and the label.
const (
	labelMarker = 244
	labelOffset = 2
)

func (t *transport) dispatch(conn net.Conn) {
	finished := make(chan struct{})
	defer close(finished)
	t.running.Go(func() {
		select {
		case <-t.done:
			_ = conn.Close() // unblocks readHeader
		case <-finished:
		}
	})
	head, err := readHeader(conn)
	if err != nil {
		_ = conn.Close() // a port scan, or a peer that has disconnected
		return
	}
	if head[0] == tlsHandshakeByte {
		t.serveTLS(&peekedConn{Conn: conn, head: head})
		return
	}
	if label := parseLabel(head); label != t.label {
		t.recordCondition(OtherCluster, hostOf(conn.RemoteAddr().String()), t.describeForeignLabel(label))
		_ = conn.Close()
		return
	}
	select {
	case t.streams <- &peekedConn{Conn: conn, head: head}:
	case <-t.done:
		_ = conn.Close()
	}
}

func readHeader(conn net.Conn) ([]byte, error) {
	if err := conn.SetReadDeadline(time.Now().Add(headerTimeout)); err != nil {
		return nil, fmt.Errorf("set a deadline: %w", err)
	}
	head := make([]byte, labelOffset)
	if _, err := io.ReadFull(conn, head); err != nil {
		return nil, fmt.Errorf("read: %w", err)
	}
	if head[0] != labelMarker {
		return head, nil
	}
	labelEnd := labelOffset + int(head[1])
	if labelEnd > len(head) {
		more := make([]byte, labelEnd-len(head))
		if _, err := io.ReadFull(conn, more); err != nil {
			return nil, fmt.Errorf("read: %w", err)
		}
		head = append(head, more...)
	}
	return head, nil
}

// A group name is never empty.
func parseLabel(head []byte) string {
	if len(head) < labelOffset || head[0] != labelMarker {
		return ""
	}
	labelEnd := labelOffset + int(head[1])
	if len(head) < labelEnd {
		return ""
	}
	return string(head[labelOffset:labelEnd])
}

type peekedConn struct {
	net.Conn
	head []byte
}

func (c *peekedConn) Read(b []byte) (int, error) {
	if len(c.head) > 0 {
		n := copy(b, c.head)
		c.head = c.head[n:]
		return n, nil
	}
	return c.Conn.Read(b)
}
