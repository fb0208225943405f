package nat

import (
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"headgate/vip/nfnetlink"
)

// commitRaw creates an object that the nftables library cannot encode, in a transaction of its own.
func (t *table) commitRaw(messageType netlink.HeaderType, attributes ...nfnetlink.Attributes) error {
	// nftables accepts changes only between the begin and end messages of a batch. The Data of each message starts with a struct nfgenmsg,
	// whose four bytes are the address family, the version, and a big-endian 16-bit resource ID. In the begin and end messages, the resource
	// ID names the netfilter subsystem.
	batchMarker := func(kind netlink.HeaderType) netlink.Message {
		return netlink.Message{
			Header: netlink.Header{Type: kind, Flags: netlink.Request},
			Data:   []byte{unix.AF_UNSPEC, unix.NFNETLINK_V0, 0, unix.NFNL_SUBSYS_NFTABLES},
		}
	}
	nfgenmsg := []byte{byte(t.nft.Family), unix.NFNETLINK_V0, 0, 0}
	add := netlink.Message{
		Header: netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | messageType, Flags: netlink.Request | netlink.Acknowledge | netlink.Create},
		Data:   append(nfgenmsg, slices.Concat(attributes...)...),
	}
	batchMessages := []netlink.Message{batchMarker(unix.NFNL_MSG_BATCH_BEGIN), add, batchMarker(unix.NFNL_MSG_BATCH_END)}
	if err := t.socket.SetDeadline(time.Now().Add(responseTimeout)); err != nil {
		return err
	}
	if _, err := t.socket.SendMessages(batchMessages); err != nil {
		return err
	}
	_, err := t.socket.Receive()
	return errors.Join(err, t.socket.SetDeadline(time.Time{}))
}

func number(kind uint16, n uint32) nfnetlink.Attributes {
	return nfnetlink.Attribute(kind, binary.BigEndian.AppendUint32(nil, n)...)
}
