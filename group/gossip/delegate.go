package gossip

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"

	"headgate/internal/wakeup"
)

// delegate receives the callbacks of hashicorp/memberlist. memberlist often holds its own lock during a callback, so the methods must
// not block, and must copy any data that they keep.
type delegate struct{ g *Gossip }

// memberlist gossips a few bytes of metadata for each node (edge host). They have three parts:
//  1. metaVersion (1 byte)
//  2. the instance number, which each process draws at random (8 bytes)
//  3. the bytes that the caller has given to Gossip.SetMeta, followed by leavingMetaSuffix during a shutdown
const (
	metaVersion     = 1
	metaHeaderBytes = 1 + 8
	// leavingMetaSuffix is needed because memberlist does not tell its delegate whether a node has left or died.
	leavingMetaSuffix = " bye"
)

func (d *delegate) NodeMeta(limit int) []byte {
	b := binary.BigEndian.AppendUint64([]byte{metaVersion}, d.g.instance)
	b = append(b, *d.g.meta.Load()...)
	if d.g.leaving.Load() {
		b = append(b, leavingMetaSuffix...)
	}
	return b[:min(len(b), limit)]
}

func parseMeta(b []byte) []byte {
	if len(b) < metaHeaderBytes || b[0] != metaVersion {
		return nil
	}
	return append([]byte{}, bytes.TrimSuffix(b[metaHeaderBytes:], []byte(leavingMetaSuffix))...)
}

func processOf(n *memberlist.Node) process {
	p := process{host: n.Name, address: addressOf(n).String()}
	if len(n.Meta) >= metaHeaderBytes && n.Meta[0] == metaVersion {
		p.instance = binary.BigEndian.Uint64(n.Meta[1:])
	}
	return p
}

// headgate sends no user messages through memberlist.
func (*delegate) NotifyMsg([]byte) {}

func (*delegate) GetBroadcasts(int, int) [][]byte { return nil }

func (*delegate) LocalState(bool) []byte { return nil }

func (*delegate) MergeRemoteState([]byte, bool) {}

func (d *delegate) NotifyJoin(n *memberlist.Node) {
	m := memberOf(n)
	d.updateMember(n)
	if m.Name == d.g.cfg.Host {
		return
	}
	d.g.cfg.Log.Info("a host joined", "host", m.Name, "address", m.Address.String())
	// End the faults that were recorded for this host. They are keyed by its address, with or without the port.
	for _, peer := range []string{m.Address.String(), m.Address.Addr().String()} {
		d.g.conditions.clear(peer, Unreachable, JoinFailed, WrongKey, RetiredKey, BehindKey, OtherCluster)
	}
}

func (d *delegate) NotifyUpdate(n *memberlist.Node) { d.updateMember(n) }

func (d *delegate) NotifyLeave(n *memberlist.Node) {
	name := n.Name
	leftGracefully := bytes.HasSuffix(n.Meta, []byte(leavingMetaSuffix))
	d.g.mu.Lock()
	delete(d.g.members, name)
	d.g.removeLink(name)
	d.g.mu.Unlock()
	wakeup.Send(d.g.changed)
	if name != d.g.cfg.Host {
		d.g.cfg.Log.Info("a host is gone", "host", name, "left", leftGracefully)
	}
}

func (d *delegate) updateMember(n *memberlist.Node) {
	d.g.mu.Lock()
	d.g.members[n.Name] = memberOf(n)
	d.g.setLink(processOf(n))
	d.g.mu.Unlock()
	wakeup.Send(d.g.changed)
}

func memberOf(n *memberlist.Node) Member {
	return Member{Name: n.Name, Address: addressOf(n), Meta: parseMeta(n.Meta)}
}

func addressOf(n *memberlist.Node) netip.AddrPort {
	ip, _ := netip.AddrFromSlice(n.Addr)
	return netip.AddrPortFrom(ip.Unmap(), n.Port)
}

func (d *delegate) NotifyConflict(existing, other *memberlist.Node) {
	name, existingAddress, otherAddress := existing.Name, addressOf(existing), addressOf(other)
	if name == d.g.cfg.Host {
		d.g.suspectClash(otherAddress)
		return
	}
	// Two other hosts share a name. The condition is shown under otherAddress, so "this host" in its message means the host at that address.
	d.g.conditions.record(NameClash, otherAddress.String(), "this host and the one at "+existingAddress.String()+" are both called "+name+
		": give each a name of its own; the one at "+existingAddress.String()+" keeps it")
}

func (*delegate) AckPayload() []byte { return nil }

// memberlist calls NotifyPingComplete only for replies over UDP, so UDP is known to work.
func (d *delegate) NotifyPingComplete(n *memberlist.Node, _ time.Duration, _ []byte) {
	d.g.conditions.clear(n.Name, UDPBlocked)
}
