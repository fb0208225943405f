package nat

import (
	"encoding/binary"
	"net/netip"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/vip/nfnetlink"
	"headgate/vip/nft"
)

// Binding is a session affinity entry: the backend (Peer) that a client is tied to. The address and the port are stored in separate
// nftables maps, so one of them may be missing while the entry is being created or is expiring.
type Binding struct {
	Peer      netip.AddrPort
	ExpiresIn time.Duration
}

func familyOf(s *forward.Service) family {
	for _, f := range families() {
		if f.hasFamilyOf(s.Address.Addr()) {
			return f
		}
	}
	panic("a service without an address has passed validation") // unreachable: a valid service has an IPv4 or an IPv6 address
}

// Bindings reads the bindings of a service from the kernel, by client IP. It may run while another goroutine changes the forwarding rules
// (Rules.Apply).
func Bindings(s *forward.Service) (map[netip.Addr]Binding, error) {
	reader, err := nfnetlink.Open()
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	t := table{family: familyOf(s), reader: reader}
	all := map[netip.Addr]Binding{}
	// The value's length shows whether it is an address or a port.
	mergeElement := func(key, setElement nfnetlink.Attributes) {
		client, _ := netip.AddrFromSlice(key)
		peer := all[client].Peer // may already have the address from the first map
		value := elementValue(setElement)
		if ip, isAddress := netip.AddrFromSlice(value); isAddress {
			peer = netip.AddrPortFrom(ip, peer.Port())
		} else if len(value) == 2 {
			peer = netip.AddrPortFrom(peer.Addr(), binary.BigEndian.Uint16(value))
		}
		remainingMs := setElement.At(unix.NFTA_SET_ELEM_EXPIRATION).Number()
		all[client] = Binding{Peer: peer, ExpiresIn: time.Duration(remainingMs) * time.Millisecond}
	}
	for _, set := range affinityMaps(s) {
		if err := t.listElements(set, mergeElement); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// Rebinding changes the backend of a client. From is the current backend as Bindings has returned it, or zero for a new client.
type Rebinding struct {
	Client   netip.Addr
	From, To netip.AddrPort
}

// MaxRebindings is the number of rebindings that fit into one transaction.
const MaxRebindings = elementsPerMessage

// Rebind writes bindings to the kernel, and skips those whose new backend does not belong to the service. It must not run concurrently
// with Rules.Apply.
//
// Each binding gets the service's full affinity timeout, even if it was copied from another host where it is about to expire. Suppose that
// it got 10 seconds instead of 3 hours. The client's next packet would renew it to 3 hours, and it would then have more time left than its
// own timeout. nft refuses such an element when a saved rule set is loaded again.
func Rebind(s *forward.Service, rebindings []Rebinding) (err error) {
	t := table{family: familyOf(s)}
	if t.conn, err = nftables.New(nftables.AsLasting(), nftables.WithSockOptions(t.setUpSocket)); err != nil {
		return err
	}
	defer t.close()
	addWithTimeout := func(set *nftables.Set, elements []nftables.SetElement) error {
		set.HasTimeout = true
		return t.conn.SetAddElements(set, elements)
	}
	for mapIndex, set := range affinityMaps(s) {
		// An element's value cannot be overwritten, so delete the old elements, and add the new ones in the same transaction.
		var oldElements, oldKeys, newElements []nftables.SetElement
		for _, r := range rebindings {
			if !s.HasPeer(r.To) || !t.hasFamilyOf(r.Client) {
				continue
			}
			key := r.Client.AsSlice()
			oldValue := encodeBackend(r.From)[mapIndex] // nil if this map has no element for the client yet
			newValue := encodeBackend(r.To)[mapIndex]
			if oldValue != nil {
				oldElements = append(oldElements, nftables.SetElement{Key: key, Val: oldValue})
				oldKeys = append(oldKeys, nftables.SetElement{Key: key})
			}
			newElements = append(newElements, nftables.SetElement{Key: key, Val: newValue, Timeout: s.AffinityTimeout})
		}
		// Deleting a missing element fails the whole transaction, and an old element may have expired since it was read. So first make sure
		// that the old elements exist. Adding one that is still there does no harm.
		t.addElements(set, oldElements...)
		t.deleteElements(set, oldKeys...)
		t.changeElements(addWithTimeout, set, newElements)
	}
	return t.commit()
}

func encodeBackend(peer netip.AddrPort) [2][]byte {
	if peer.Port() == 0 {
		return [2][]byte{peer.Addr().AsSlice()}
	}
	return [2][]byte{peer.Addr().AsSlice(), nft.BigEndian(peer.Port())}
}
