package nat

import (
	"cmp"
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"headgate/vip/nfnetlink"
)

// This file writes the few objects that the nftables library cannot encode.

type rawMessage struct {
	kind       netlink.HeaderType
	attributes []nfnetlink.Attributes
}

// commitRaw sends the messages in a transaction of their own.
func (t *table) commitRaw(messages ...rawMessage) error {
	// nftables accepts changes only between the begin and end messages of a batch. The Data of each message starts with a struct nfgenmsg,
	// whose four bytes are the address family, the version, and a big-endian 16-bit resource ID. In the begin and end messages, the resource
	// ID names the netfilter subsystem.
	batchMarker := func(kind netlink.HeaderType) netlink.Message {
		return netlink.Message{
			Header: netlink.Header{Type: kind, Flags: netlink.Request},
			Data:   []byte{unix.AF_UNSPEC, unix.NFNETLINK_V0, 0, unix.NFNL_SUBSYS_NFTABLES},
		}
	}
	batch := []netlink.Message{batchMarker(unix.NFNL_MSG_BATCH_BEGIN)}
	for _, m := range messages {
		nfgenmsg := []byte{byte(t.TableFamily), unix.NFNETLINK_V0, 0, 0}
		batch = append(batch, netlink.Message{
			Header: netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | m.kind, Flags: netlink.Request},
			Data:   append(nfgenmsg, slices.Concat(m.attributes...)...),
		})
	}
	// The kernel reports the error of any message, so the first response is either an error or this acknowledgement.
	batch[len(messages)].Header.Flags |= netlink.Acknowledge | netlink.Create
	if err := t.socket.SetDeadline(time.Now().Add(responseTimeout)); err != nil {
		return err
	}
	if _, err := t.socket.SendMessages(append(batch, batchMarker(unix.NFNL_MSG_BATCH_END))); err != nil {
		return err
	}
	_, err := t.socket.Receive()
	return errors.Join(err, t.socket.SetDeadline(time.Time{}))
}

func number(kind uint16, n uint32) nfnetlink.Attributes {
	return nfnetlink.Attribute(kind, binary.BigEndian.AppendUint32(nil, n)...)
}

func ruleMessage(kind netlink.HeaderType, chain string, attributes ...nfnetlink.Attributes) rawMessage {
	return rawMessage{kind, append(attributes, nfnetlink.Text(unix.NFTA_RULE_TABLE, TableName), nfnetlink.Text(unix.NFTA_RULE_CHAIN, chain))}
}

func flushChainMessage(chain string) rawMessage { return ruleMessage(unix.NFT_MSG_DELRULE, chain) }

// rawRule mixes the library's expressions with those that are encoded by hand.
type rawRule struct {
	expressions []nfnetlink.Attributes
	err         error // the first error of the library
}

func (r *rawRule) add(f family, parts ...part) {
	for _, e := range slices.Concat(parts...) {
		encoded, err := expr.Marshal(byte(f.TableFamily), e)
		r.expressions = append(r.expressions, nfnetlink.Nested(unix.NFTA_LIST_ELEM, encoded))
		r.err = cmp.Or(r.err, err)
	}
}

func (r *rawRule) addEncoded(name string, data ...nfnetlink.Attributes) {
	r.expressions = append(r.expressions,
		nfnetlink.Nested(unix.NFTA_LIST_ELEM, nfnetlink.Text(unix.NFTA_EXPR_NAME, name), nfnetlink.Nested(unix.NFTA_EXPR_DATA, data...)))
}

// message puts the rule at the head of the chain.
func (r *rawRule) message(chain string) rawMessage {
	return ruleMessage(unix.NFT_MSG_NEWRULE, chain, nfnetlink.Nested(unix.NFTA_RULE_EXPRESSIONS, r.expressions...))
}
