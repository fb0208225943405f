package nat

import (
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
	"headgate/vip/nfnetlink"
)

// timeoutChain gives a service's TCP connection its conntrack timeouts, which the kernel accepts only with the first packet. Raising the
// sysctl for half-closed connections instead would also keep the entries of the proxy's connections.
const timeoutChain = "timeouts"

// wantedTimeouts repeats the host's sysctls, because a timeout object replaces the timeouts of all states.
func wantedTimeouts() expr.CtStatePolicyTimeout {
	timeouts := expr.CtStatePolicyTimeout{}
	for state, name := range map[uint16]string{
		expr.CtStateTCPSYNSENT: "syn_sent", expr.CtStateTCPSYNRECV: "syn_recv", expr.CtStateTCPESTABLISHED: "established",
		expr.CtStateTCPFINWAIT: "fin_wait", expr.CtStateTCPCLOSEWAIT: "close_wait", expr.CtStateTCPLASTACK: "last_ack",
		expr.CtStateTCPTIMEWAIT: "time_wait", expr.CtStateTCPCLOSE: "close", expr.CtStateTCPRETRANS: "max_retrans",
		expr.CtStateTCPUNACK: "unacknowledged",
	} {
		if seconds, err := strconv.ParseUint(sysctl("netfilter/nf_conntrack_tcp_timeout_"+name), 10, 32); err == nil {
			timeouts[state] = uint32(seconds)
		}
	}
	timeouts[expr.CtStateTCPCLOSEWAIT] = max(timeouts[expr.CtStateTCPCLOSEWAIT], uint32(conntrack.HalfClosedTimeout.Seconds()))
	return timeouts
}

// updateTimeouts has a connection of its own, so that a refusal leaves the table open.
//
// A timeout object cannot change, and its connections fall back to the sysctls when it is deleted. So its name is derived from its values,
// and it is replaced only if they differ.
func (t *table) updateTimeouts() error {
	t.timeouts = wantedTimeouts()
	name := fmt.Sprintf("tcp_%08x", crc32.ChecksumIEEE(fmt.Append(nil, t.timeouts)))
	var installed []string
	err := t.list(unix.NFT_MSG_GETOBJ, func(a nfnetlink.Attributes) { installed = append(installed, a.At(unix.NFTA_OBJ_NAME).Text()) },
		number(unix.NFTA_OBJ_TYPE, unix.NFT_OBJECT_CT_TIMEOUT)...)
	if err != nil {
		return err
	}
	object := func(name string) nftables.Obj {
		return &nftables.NamedObj{
			Table: t.nft, Name: name, Type: nftables.ObjTypeCtTimeout,
			Obj: &expr.CtTimeout{L3Proto: uint16(t.nft.Family), L4Proto: unix.IPPROTO_TCP, Policy: t.timeouts},
		}
	}
	conn := new(nftables.Conn)
	if !slices.Contains(installed, name) {
		conn.AddObj(object(name))
	}
	chain := &nftables.Chain{Table: t.nft, Name: timeoutChain}
	conn.FlushChain(chain)
	conn.AddRule(&nftables.Rule{Table: t.nft, Chain: chain, Exprs: part{&expr.Objref{Type: unix.NFT_OBJECT_CT_TIMEOUT, Name: name}}})
	for _, other := range installed {
		if other != name {
			conn.DeleteObject(object(other))
		}
	}
	return conn.Flush()
}
