package conntrack

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"headgate/vip/nfnetlink"
)

// Change is what has happened to a flow.
type Change int

// The changes. A connection that is Closed may also be reported as Forgotten, minutes later.
const (
	Opened Change = iota
	// HalfClosed is the first FIN. The rules of vip/nat let only spread addresses report it.
	HalfClosed
	Closed
	Forgotten
)

// Events reports changes of the flows that carry Mark, to one goroutine.
type Events struct{ socket *nfnetlink.Socket }

// Watch subscribes to the events. The caller closes them.
func Watch() (*Events, error) {
	const groups = 1<<(unix.NFNLGRP_CONNTRACK_UPDATE-1) | 1<<(unix.NFNLGRP_CONNTRACK_DESTROY-1)
	s, err := nfnetlink.Open()
	if err != nil {
		return nil, err
	}
	if err := errors.Join(loadModule(), s.Subscribe(groups, filter(), 16<<20)); err != nil {
		s.Close()
		return nil, fmt.Errorf("watch connections (kernel module nf_conntrack_netlink): %w", err)
	}
	return &Events{s}, nil
}

// loadModule sends a request, which waits until the kernel has loaded the module. A subscription does not, and would miss the first events.
func loadModule() error {
	s, err := nfnetlink.Open()
	if err != nil {
		return err
	}
	defer s.Close()
	return s.Do(nfnetlink.Message{Type: msgStatistics}, nil)
}

// Close ends the subscription.
func (e *Events) Close() { e.socket.Close() }

// Wait returns once Drain has something to report, or with an error when ctx ends. It may run beside Drain, but not beside Close.
func (e *Events) Wait(ctx context.Context) error { return e.socket.Wait(ctx) }

// Drain hands out waiting events, up to a limit. An error means that some were lost.
func (e *Events) Drain(limit int, each func(Change, Flow)) error {
	return e.socket.Drain(limit, func(m nfnetlink.Message) {
		switch f := decode(m); {
		case m.Type == msgDelete:
			each(Forgotten, f)
		case m.Port != 0: // a program has changed the entry, not a packet
		case f.State == finWait:
			each(HalfClosed, f)
		case f.Open():
			each(Opened, f)
		default:
			each(Closed, f)
		}
	})
}

// filter is classic BPF. It drops the events of other connections, such as the proxy's, the steps of TCP's handshakes, and the expiry of
// closed connections.
func filter() []unix.SockFilter {
	const (
		load, word, octet = unix.BPF_LD | unix.BPF_IMM, unix.BPF_LD | unix.BPF_W | unix.BPF_IND, unix.BPF_LD | unix.BPF_B | unix.BPF_IND
		kind, extension   = unix.BPF_LDX | unix.BPF_IMM, unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
		equal, index      = unix.BPF_JMP | unix.BPF_JEQ, unix.BPF_MISC | unix.BPF_TAX
		// SKF_AD_NLATTR and SKF_AD_NLATTR_NEST: the offset of the attribute of kind X, from offset A on or within the attribute at A.
		find, findWithin = 0xfffff000 + 12, 0xfffff000 + 16
		pass, drop       = 22, 23 // a jump counts from the next instruction
		typeAt           = 4      // nlmsg_type
	)
	// BPF loads in network byte order.
	deletion := binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, msgDelete))
	return []unix.SockFilter{
		{Code: load, K: nfnetlink.HeaderBytes}, {Code: kind, K: ctaMark}, {Code: extension, K: find},
		3: {Code: equal, Jt: drop - 4},
		{Code: index}, {Code: word, K: unix.NLA_HDRLEN},
		6: {Code: unix.BPF_JMP | unix.BPF_JSET, K: Mark, Jf: drop - 7},
		{Code: load, K: nfnetlink.HeaderBytes}, {Code: kind, K: ctaProtoInfo}, {Code: extension, K: find},
		10: {Code: equal, Jt: pass - 11},
		{Code: kind, K: infoTCP}, {Code: extension, K: findWithin}, {Code: kind, K: tcpState}, {Code: extension, K: findWithin},
		{Code: index}, {Code: octet, K: unix.NLA_HDRLEN},
		17: {Code: equal, K: Established, Jt: pass - 18},
		18: {Code: equal, K: closeWait, Jt: drop - 19},
		19: {Code: unix.BPF_JMP | unix.BPF_JGE, K: finWait, Jf: drop - 20},
		{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_ABS, K: typeAt},
		21:   {Code: equal, K: uint32(deletion), Jt: drop - 22},
		pass: {Code: unix.BPF_RET, K: 1 << 16},
		drop: {Code: unix.BPF_RET},
	}
}
