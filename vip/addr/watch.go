package addr

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"net/netip"

	netlinksocket "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"headgate/internal/realtime"
	"headgate/internal/wakeup"
)

// eventBufferBytes is the size of the event socket's receive buffer. It is large because thousands of addresses may change at once.
const eventBufferBytes = 1 << 20

type eventSocket = netlinksocket.Conn

func subscribe() (*eventSocket, error) {
	const groups = unix.RTMGRP_LINK | unix.RTMGRP_IPV4_IFADDR | unix.RTMGRP_IPV6_IFADDR
	conn, err := netlinksocket.Dial(unix.NETLINK_ROUTE, &netlinksocket.Config{Groups: groups})
	if err != nil {
		return nil, fmt.Errorf("subscribe to addresses and links: %w", err)
	}
	err = conn.SetBPF(newAddressFilter(nil))
	if err == nil {
		err = conn.SetReadBuffer(eventBufferBytes)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("subscribe to addresses and links: %w", err), conn.Close())
	}
	return conn, nil
}

// newAddressFilter is a BPF filter that drops RTM_NEWADDR, except for the given interfaces. Otherwise each refresh of a thousand addresses
// would wake this process a thousand times.
func newAddressFilter(linkIndexes []int) []bpf.RawInstruction {
	// These are the offsets of the message type in struct nlmsghdr, and of the index in the struct ifaddrmsg after it.
	const typeOffset, indexOffset = 4, unix.SizeofNlMsghdr + 4
	pass := bpf.RetConstant{Val: math.MaxUint32}
	// The fields are in host byte order, but BPF loads them as big-endian. So write a value in host byte order and read it as big-endian, to
	// get the value that BPF will see.
	newAddressType := binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, unix.RTM_NEWADDR))
	instructions := []bpf.Instruction{
		bpf.LoadAbsolute{Off: typeOffset, Size: 2},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: uint32(newAddressType), SkipTrue: 1},
		pass,
		bpf.LoadAbsolute{Off: indexOffset, Size: 4},
	}
	for _, index := range linkIndexes {
		loaded := binary.BigEndian.Uint32(binary.NativeEndian.AppendUint32(nil, uint32(index)))
		instructions = append(instructions, bpf.JumpIf{Cond: bpf.JumpEqual, Val: loaded, SkipFalse: 1}, pass)
	}
	program, err := bpf.Assemble(append(instructions, bpf.RetConstant{Val: 0}))
	if err != nil {
		panic(err) // cannot happen, because each instruction is valid for any index
	}
	return program
}

func (s *Set) listen() error {
	for {
		messages, err := s.events.Receive()
		switch {
		case err != nil && s.closed.Load():
			return nil
		case errors.Is(err, unix.ENOBUFS):
			// The kernel dropped events: anything may have changed.
			s.notify()
			continue
		case errors.Is(err, unix.EINTR) || errors.Is(err, unix.EAGAIN):
			continue
		case err != nil:
			return fmt.Errorf("read events of addresses and links: %w", err)
		}
		realtime.Yield() // yield the CPU, because removing many addresses causes a long burst of events
		for _, m := range messages {
			if s.isRelevant(m) {
				s.notify()
			}
		}
	}
}

func (s *Set) notify() { wakeup.Send(s.changes) }

// isRelevant reports whether an event affects a VIP or a watched interface.
//
// Changes that the Set makes itself are not relevant. The BPF filter drops its additions. When the Set removes a VIP, it also deletes the
// VIP from s.owned, its list of VIPs, before the event is handled.
func (s *Set) isRelevant(m netlinksocket.Message) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch m.Header.Type { //nolint:exhaustive // other message types are irrelevant
	case unix.RTM_NEWADDR:
		return true // The filter passes only those of bare interfaces.
	case unix.RTM_DELADDR:
		return s.isRelevantRemoval(m.Data)
	case unix.RTM_NEWLINK:
		l, ok := parseLink(m)
		return ok && s.updateLink(l)
	case unix.RTM_DELLINK:
		l, ok := parseLink(m)
		return ok && s.markLinkDeleted(l)
	}
	return false
}

func (s *Set) isWatched(linkIndex int) bool {
	for _, l := range s.links {
		if l.Index == linkIndex {
			return true
		}
	}
	return false
}

func (s *Set) isRelevantRemoval(data []byte) bool {
	if len(data) < unix.SizeofIfAddrmsg {
		return false
	}
	header := nl.DeserializeIfAddrmsg(data)
	hasIPv4Subnet := header.Family == unix.AF_INET && header.Prefixlen < 32
	if hasIPv4Subnet && s.isWatched(int(header.Index)) {
		// Removing 192.0.2.5/24, for example, also removes the route to that subnet, which the VIP 192.0.2.10/32 may have needed.
		return true
	}
	attributes, err := nl.ParseRouteAttr(data[header.Len():])
	if err != nil {
		return false
	}
	for _, a := range attributes {
		if a.Attr.Type != unix.IFA_LOCAL && a.Attr.Type != unix.IFA_ADDRESS {
			continue
		}
		ip, ok := netip.AddrFromSlice(a.Value)
		if !ok {
			continue
		}
		if s.hostAddresses[addressKey{int(header.Index), ip}] && s.isWatched(int(header.Index)) {
			return true
		}
		for _, e := range s.owned[ip] {
			if e.Index == int(header.Index) {
				return true
			}
		}
	}
	return false
}

func parseLink(m netlinksocket.Message) (Link, bool) {
	if len(m.Data) < unix.SizeofIfInfomsg || nl.DeserializeIfInfomsg(m.Data).Family != unix.AF_UNSPEC {
		// Bridges send the same message type for their ports, but with another address family. Those messages are ignored.
		return Link{}, false
	}
	header := unix.NlMsghdr{
		Len: m.Header.Length, Type: uint16(m.Header.Type), Flags: uint16(m.Header.Flags), Seq: m.Header.Sequence, Pid: m.Header.PID,
	}
	link, err := netlink.LinkDeserialize(&header, m.Data)
	if err != nil {
		return Link{}, false
	}
	return linkOf(link.Attrs()), true
}

// In s.links, a Link that has only a name stands for a missing interface.
func (s *Set) updateLink(current Link) bool {
	changed := false
	for name, last := range s.links {
		if last.Index == current.Index && name != current.Name {
			s.links[name] = Link{Name: name}
			changed = true
		}
	}
	if last, watched := s.links[current.Name]; watched && !sameLinkState(last, current) {
		s.links[current.Name] = current
		changed = true
	}
	return changed
}

func (s *Set) markLinkDeleted(gone Link) bool {
	last, watched := s.links[gone.Name]
	if !watched || last.Index != gone.Index {
		return false
	}
	s.links[gone.Name] = Link{Name: gone.Name}
	return true
}

func sameLinkState(a, b Link) bool {
	return a.Index == b.Index && a.Up == b.Up && a.MTU == b.MTU && bytes.Equal(a.HardwareAddr, b.HardwareAddr)
}

// Run reads the kernel's address and link events and signals Changes. It returns nil when ctx ends or the Set is closed, and an error
// if the socket fails.
func (s *Set) Run(ctx context.Context) error {
	stop := context.AfterFunc(ctx, s.closeEvents)
	defer stop()
	if s.history != nil {
		defer s.history.saver.Start(ctx)()
	}
	return s.listen()
}

// Changes returns a channel that is signalled, while Run is running, when:
//   - an owned address expires or is removed by another program;
//   - a watched interface appears, disappears, loses an IPv4 address, or changes its carrier, name, MTU or hardware address;
//   - a watched interface becomes bare, or stops being bare.
//
// An interface is watched once its name has been used in an Address or passed to Link.
func (s *Set) Changes() <-chan struct{} { return s.changes }

func (s *Set) closeEvents() {
	s.closed.Store(true)
	_ = s.events.Close() // the socket is only read, so no data can be lost
}
