package nat

import (
	"encoding/binary"
	"net/netip"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/vip/nfnetlink"
)

// Binding is the peer that session affinity has chosen for a client. While it comes or goes, address or port may be missing.
type Binding struct {
	Peer netip.AddrPort
	Left time.Duration
}

func familyOf(s *forward.Service) family {
	for _, f := range families() {
		if f.has(s.Address.Addr()) {
			return f
		}
	}
	panic("a service without an address has passed its check")
}

// Bindings reads those of a service, by client. It may run beside the methods of Rules.
func Bindings(s *forward.Service, rest func()) (map[netip.Addr]Binding, error) {
	reader, err := nfnetlink.Open()
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	t := table{family: familyOf(s), rest: rest, reader: reader}
	all := map[netip.Addr]Binding{}
	read := func(key, e nfnetlink.Attributes) {
		client, _ := netip.AddrFromSlice(key)
		peer, value := all[client].Peer, valueOf(e)
		if ip, is := netip.AddrFromSlice(value); is {
			peer = netip.AddrPortFrom(ip, peer.Port())
		} else if len(value) == 2 {
			peer = netip.AddrPortFrom(peer.Addr(), binary.BigEndian.Uint16(value))
		}
		all[client] = Binding{peer, time.Duration(e.At(unix.NFTA_SET_ELEM_EXPIRATION).Number()) * time.Millisecond}
	}
	for _, set := range affinityMaps(s) {
		if err := t.elements(set, read); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// Rebinding leads a client to a peer. From is what Bindings has said of it.
type Rebinding struct {
	Client   netip.Addr
	From, To netip.AddrPort
}

// MaxRebindings fit into one transaction.
const MaxRebindings = chunk

// Rebind writes bindings, except to peers that the service does not have. They get its whole time-out: packets renew a binding to
// that, and nft cannot load a saved element that has more time left than it began with. It must not run beside Apply.
func Rebind(s *forward.Service, list []Rebinding, rest func()) (err error) {
	t := table{family: familyOf(s), rest: rest}
	if t.conn, err = nftables.New(nftables.AsLasting(), nftables.WithSockOptions(t.enlarge)); err != nil {
		return err
	}
	defer t.close()
	add := func(set *nftables.Set, elements []nftables.SetElement) error {
		set.HasTimeout = true
		return t.conn.SetAddElements(set, elements)
	}
	for i, set := range affinityMaps(s) {
		var old, keys, next []nftables.SetElement
		for _, r := range list {
			if !s.Has(r.To) || !t.has(r.Client) {
				continue
			}
			key := r.Client.AsSlice()
			if value := halves(r.From)[i]; value != nil {
				old = append(old, nftables.SetElement{Key: key, Val: value})
				keys = append(keys, nftables.SetElement{Key: key})
			}
			next = append(next, nftables.SetElement{Key: key, Val: halves(r.To)[i], Timeout: s.Affinity})
		}
		t.add(set, old...) // one may have expired meanwhile
		t.delete(set, keys...)
		t.change(add, set, next)
	}
	return t.commit()
}

// halves are the values of a peer in the affinityMaps, or nil.
func halves(peer netip.AddrPort) [2][]byte {
	if peer.Port() == 0 {
		return [2][]byte{peer.Addr().AsSlice()}
	}
	return [2][]byte{peer.Addr().AsSlice(), bigEndian(peer.Port())}
}
