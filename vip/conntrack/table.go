package conntrack

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"headgate/vip/nfnetlink"
)

// Table is the kernel's table, for one goroutine at a time.
type Table struct {
	socket *nfnetlink.Socket
	rest   func()
	work   uint
}

// Open opens a Table, which the caller closes. It calls rest between small pieces of work that may be many.
func Open(rest func()) (*Table, error) {
	s, err := nfnetlink.Open()
	if err != nil {
		return nil, err
	}
	return &Table{socket: s, rest: rest}, nil
}

// Close releases the socket.
func (t *Table) Close() { t.socket.Close() }

func (t *Table) pace() {
	if t.work++; t.work%32 == 0 {
		t.rest()
	}
}

// List hands out the flows that have these bits of the mark. each must not use the Table.
func (t *Table) List(mark uint32, each func(Flow)) error {
	request := nfnetlink.Message{Type: msgGet, Flags: unix.NLM_F_DUMP, Attributes: slices.Concat(number(ctaMark, mark), number(ctaMarkMask, mark))}
	err := t.socket.Do(request, func(m nfnetlink.Message) {
		t.pace()
		each(decode(m))
	})
	if err != nil {
		return fmt.Errorf("list connections (kernel module nf_conntrack_netlink): %w", err)
	}
	return nil
}

// DeleteFunc deletes those flows of List for which outdated is true.
func (t *Table) DeleteFunc(mark uint32, outdated func(Flow) bool) error {
	var keys []Key
	err := t.List(mark, func(f Flow) {
		if outdated(f) {
			keys = append(keys, f.Key)
		}
	})
	for ; err == nil && len(keys) > 0; keys = keys[1:] {
		err = t.Delete(keys[0])
	}
	return err
}

// Delete deletes a flow if it exists.
func (t *Table) Delete(k Key) error {
	if err := t.do(msgDelete, 0, k, nil); !errors.Is(err, unix.ENOENT) {
		return err
	}
	return nil
}

func (t *Table) do(kind, flags uint16, k Key, each func(nfnetlink.Message), more ...nfnetlink.Attributes) error {
	t.pace()
	return t.socket.Do(nfnetlink.Message{Type: kind, Flags: flags, Family: k.family(), Attributes: append(k.tuple(ctaOriginal), slices.Concat(more...)...)}, each)
}

// Add adds a flow as established. The error is unix.EEXIST if an entry has the same ends on either side.
func (t *Table) Add(f Flow) error {
	const liberal = 0x08 // sequence numbers are not copied
	var tcp nfnetlink.Attributes
	if f.Protocol == unix.IPPROTO_TCP {
		tcp = nfnetlink.Nested(ctaProtoInfo, nfnetlink.Nested(infoTCP, nfnetlink.Attribute(tcpState, Established),
			nfnetlink.Attribute(tcpFlagsOriginal, liberal, liberal), nfnetlink.Attribute(tcpFlagsReply, liberal, liberal)))
	}
	return t.do(msgNew, unix.NLM_F_CREATE|unix.NLM_F_EXCL, f.Key, nil, Key{f.Protocol, f.Service, f.Client}.tuple(ctaReply),
		translation(ctaDestinationNAT, f.Peer), translation(ctaSourceNAT, f.Source),
		number(ctaStatus, seenReply|assured|confirmed), number(ctaTimeout, f.TimeoutSeconds), number(ctaMark, Mark|Active), tcp)
}

// Put adds a copy or renews its time-out. Entries that stand in its way are deleted, unless the flow passes this host.
func (t *Table) Put(f Flow) error {
	if err := t.Add(f); !errors.Is(err, unix.EEXIST) {
		return err
	}
	old, found := t.Find(f.Key)
	same := found && old.Marked && old.Peer == f.Peer && old.Source == f.Source && (old.State == 0 || old.State == Established)
	if old.passes(f.Key) || same && t.Renew(f) == nil {
		return nil
	}
	if old, _ := t.Find(Key{f.Protocol, f.Source, f.Peer}); old.passes(Key{f.Protocol, f.Source, f.Peer}) {
		return nil
	}
	return errors.Join(t.Delete(f.Key), t.Delete(Key{f.Protocol, f.Peer, f.Source}), t.Add(f))
}

// Renew sets the time-out of an entry.
func (t *Table) Renew(f Flow) error {
	return t.do(msgNew, 0, f.Key, nil, number(ctaTimeout, f.TimeoutSeconds))
}

// NoteFIN tells the entry of a TCP connection, as Find has returned it, of a FIN that has passed another host.
func (t *Table) NoteFIN(f Flow) error {
	if f.State == Established {
		return t.wind(f.Key, closeWait)
	}
	return t.NoteEnd(f)
}

// NoteEnd tells it that the connection has ended. It still translates late packets, and a SYN replaces it.
func (t *Table) NoteEnd(f Flow) error { return t.wind(f.Key, timeWait) }

func (t *Table) wind(k Key, state byte) error {
	const closeInitiated, seconds = 0x04, 120
	tcp := nfnetlink.Nested(infoTCP, nfnetlink.Attribute(tcpState, state), nfnetlink.Attribute(tcpFlagsOriginal, closeInitiated, closeInitiated))
	return t.do(msgNew, 0, k, nil, nfnetlink.Nested(ctaProtoInfo, tcp), number(ctaTimeout, seconds), number(ctaMark, 0), number(ctaMarkMask, Active))
}

// DeleteCopy deletes what Put has added, if it exists.
func (t *Table) DeleteCopy(k Key) error {
	if old, found := t.Find(k); !found || !old.Marked {
		return nil
	}
	return t.Delete(k)
}

// Find returns the entry that has these ends on either side.
func (t *Table) Find(k Key) (f Flow, found bool) {
	err := t.do(msgGet, 0, k, func(m nfnetlink.Message) { f = decode(m) })
	return f, err == nil
}

// passes reports that the entry tracks a flow which another host translates: its client or its peer is this host, or lies behind it.
// A copy in its place would translate the packets a second time.
func (f Flow) passes(k Key) bool { return !f.Marked && f.Key == k }
