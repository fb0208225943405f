package nat

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
)

type family struct {
	nft                 *nftables.Table
	addressType         nftables.SetDatatype
	sourceOffset        uint32 // of the source address in the IP header; the destination follows it
	icmpProtocol        byte
	portUnreachableCode uint8
	loopbackPrefix      []byte // the leading bytes of a loopback address
	unspecified         netip.Addr
}

func families() []family {
	return []family{
		{
			nft:         &nftables.Table{Family: nftables.TableFamilyIPv4, Name: TableName},
			addressType: nftables.TypeIPAddr, sourceOffset: 12, icmpProtocol: unix.IPPROTO_ICMP, portUnreachableCode: 3,
			loopbackPrefix: []byte{127}, unspecified: netip.IPv4Unspecified(),
		},
		{
			nft:         &nftables.Table{Family: nftables.TableFamilyIPv6, Name: TableName},
			addressType: nftables.TypeIP6Addr, sourceOffset: 8, icmpProtocol: unix.IPPROTO_ICMPV6, portUnreachableCode: 4,
			loopbackPrefix: netip.IPv6Loopback().AsSlice(), unspecified: netip.IPv6Unspecified(),
		},
	}
}

func (f family) isIPv4() bool { return f.unspecified.Is4() }

func (f family) hasFamilyOf(a netip.Addr) bool { return a.BitLen() == 8*int(f.addressType.Bytes) }

// part is a fragment of an nftables rule, such as a match or an action. The functions in this file build parts, and a rule is their
// concatenation. By convention, a part loads its value into regFirst, where the next part finds it. For example,
// inSet(f.loadIP(source, regFirst), "clients") is "ip saddr @clients".
type part = []expr.Any

const (
	regFirst = unix.NFT_REG32_00
	// regSpare holds a second value. It is the ninth register, so it does not overlap an IPv6 address and a port that start in regFirst.
	regSpare = unix.NFT_REG32_08
)

// Each register has 4 bytes.
func (f family) regAfterAddress() uint32 { return regFirst + f.addressType.Bytes/4 }

// packetEnd selects the source or the destination of a packet. IP, TCP and UDP headers have the source field directly before the
// destination field, so the value, 0 or 1, is used to compute the field's offset.
type packetEnd uint32

const source, destination packetEnd = 0, 1

func (f family) loadIP(e packetEnd, register uint32) part {
	return part{
		&expr.Payload{
			DestRegister: register, Base: expr.PayloadBaseNetworkHeader,
			Offset: f.sourceOffset + uint32(e)*f.addressType.Bytes, Len: f.addressType.Bytes,
		},
	}
}

func loadPort(e packetEnd, register uint32) part {
	const portBytes = 2
	return part{&expr.Payload{DestRegister: register, Base: expr.PayloadBaseTransportHeader, Offset: portBytes * uint32(e), Len: portBytes}}
}

// loadPortKey loads the set key "protocol . port".
func loadPortKey(e packetEnd, register uint32) part {
	return append(meta(expr.MetaKeyL4PROTO, register), loadPort(e, register+1)...)
}

// loadServiceKey loads the set key "address . protocol . port".
func (f family) loadServiceKey(e packetEnd) part {
	return append(f.loadIP(e, regFirst), loadPortKey(e, f.regAfterAddress())...)
}

func meta(key expr.MetaKey, register uint32) part {
	return part{&expr.Meta{Key: key, Register: register}}
}

// ct loads a property of the packet's conntrack entry. Addresses and ports are the original ones, before NAT.
func ct(key expr.CtKey) part { return part{&expr.Ct{Key: key, Register: regFirst}} }

func nativeEndian(n uint32) []byte { return binary.NativeEndian.AppendUint32(nil, n) }

func bigEndian(n uint16) []byte { return binary.BigEndian.AppendUint16(nil, n) }

func compare(value part, op expr.CmpOp, with ...byte) part {
	return slices.Concat(value, part{&expr.Cmp{Op: op, Register: regFirst, Data: with}})
}

func inNetwork(address part, network netip.Prefix) part {
	return addrRange{network.Addr(), lastAddress(network)}.matches(address)
}

func masked(value part, mask, xor []byte) part {
	return slices.Concat(value, part{
		&expr.Bitwise{SourceRegister: regFirst, DestRegister: regFirst, Len: uint32(len(mask)), Mask: mask, Xor: xor},
	})
}

func anyBit(value part, bits uint32) part {
	return compare(masked(value, nativeEndian(bits), nativeEndian(0)), expr.CmpOpNeq, nativeEndian(0)...)
}

func inSet(value part, set string) part {
	return slices.Concat(value, part{&expr.Lookup{SourceRegister: regFirst, SetName: set}})
}

func notInSet(value part, set string) part {
	return slices.Concat(value, part{&expr.Lookup{SourceRegister: regFirst, SetName: set, Invert: true}})
}

func lookupInMap(value part, name string, register uint32) part {
	return slices.Concat(value, part{&expr.Lookup{SourceRegister: regFirst, SetName: name, DestRegister: register, IsDestRegSet: true}})
}

// dispatch applies the verdict that a verdict map has for the value.
func dispatch(value part, name string) part { return lookupInMap(value, name, unix.NFT_REG_VERDICT) }

func protocol(number byte) part {
	return compare(meta(expr.MetaKeyL4PROTO, regFirst), expr.CmpOpEq, number)
}

const finFlag, synFlag, resetFlag, ackFlag = 0x01, 0x02, 0x04, 0x10

// syn matches the TCP packets that open a connection if op is CmpOpEq, and all other TCP packets if op is CmpOpNeq.
func syn(op expr.CmpOp) part { return tcpFlags(synFlag|ackFlag, op, synFlag) }

func tcpFlags(mask byte, op expr.CmpOp, with byte) part {
	const flagsAt = 13 // in the TCP header
	flags := part{&expr.Payload{DestRegister: regFirst, Base: expr.PayloadBaseTransportHeader, Offset: flagsAt, Len: 1}}
	return append(protocol(unix.IPPROTO_TCP), compare(masked(flags, []byte{mask}, []byte{0}), op, with)...)
}

func ctState(bits uint32) part { return anyBit(ct(expr.CtKeySTATE), bits) }

// isReply matches the packets that travel towards the side that opened the connection.
func isReply() part {
	const replyDirection = 1 // IP_CT_DIR_REPLY
	return compare(ct(expr.CtKeyDIRECTION), expr.CmpOpEq, replyDirection)
}

// destinationNAT is the conntrack status bit IPS_DST_NAT.
const destinationNAT = 1 << 5

// isServiceFlow matches the connections that these rules have translated to a service's backend. They have headgate's bit in their
// conntrack mark, which tells them apart from connections that other software has translated.
func isServiceFlow() part {
	return append(anyBit(ct(expr.CtKeyMARK), conntrack.Mark), anyBit(ct(expr.CtKeySTATUS), destinationNAT)...)
}

func markFlow(bit uint32) part { return setFlowMark(bit, bit) }

func unmarkFlow(bit uint32) part { return setFlowMark(bit, 0) }

func setFlowMark(mask, bits uint32) part {
	newMark := masked(ct(expr.CtKeyMARK), nativeEndian(^mask), nativeEndian(bits))
	storeMark := &expr.Ct{Key: expr.CtKeyMARK, Register: regFirst, SourceRegister: true}
	return append(newMark, storeMark)
}

// isLocal matches if the source or destination is an address of this host when op is CmpOpEq, and if it is not when op is CmpOpNeq.
func isLocal(e packetEnd, op expr.CmpOp) part {
	addressType := part{&expr.Fib{Register: regFirst, ResultADDRTYPE: true, FlagSADDR: e == source, FlagDADDR: e == destination}}
	return compare(addressType, op, nativeEndian(unix.RTN_LOCAL)...)
}

// bridged matches frames that only cross a bridge on this host, for example between two virtual machines. If the kernel module br_netfilter
// is loaded, such frames pass the forward hook just like packets that this host routes. Their metadata does not tell them apart, not even
// "meta pkttype". The only difference is that their destination MAC address is not one of this host's.
func bridged() part {
	const oifKind = 27 // NFT_META_OIFKIND, the kind of the outgoing interface
	const hardwareBytes = 6
	destinationMAC := part{&expr.Payload{DestRegister: regFirst, Base: expr.PayloadBaseLLHeader, Len: hardwareBytes}}
	leavesByBridge := compare(meta(oifKind, regFirst), expr.CmpOpEq, interfaceText("bridge")...)
	ethernet := binary.NativeEndian.AppendUint16(nil, unix.ARPHRD_ETHER)
	arrivedByEthernet := compare(meta(expr.MetaKeyIIFTYPE, regFirst), expr.CmpOpEq, ethernet...)
	isForAnotherHost := notInSet(destinationMAC, hardwareSet)
	return slices.Concat(leavesByBridge, arrivedByEthernet, isForAnotherHost)
}

// interfaceText pads the name or kind of an interface to the fixed length with which the kernel compares it.
func interfaceText(text string) []byte {
	padded := make([]byte, unix.IFNAMSIZ)
	copy(padded, text)
	return padded
}

// hasSocket matches packets that a socket of this host would get.
func hasSocket() part {
	// nftables has no plain test for a socket. But loading any property of the socket ends the rule if there is none.
	// So load the flag "transparent", and accept both of its values, 0 and 1.
	return compare(part{&expr.Socket{Key: expr.SocketKeyTransparent, Register: regFirst}}, expr.CmpOpLte, 1)
}

func count(name string) part {
	return part{&expr.Objref{Type: int(nftables.ObjTypeCounter), Name: name}}
}

func accept() part { return part{&expr.Verdict{Kind: expr.VerdictAccept}} }

func drop() part { return part{&expr.Verdict{Kind: expr.VerdictDrop}} }

func goTo(chain string) part { return part{&expr.Verdict{Kind: expr.VerdictGoto, Chain: chain}} }

func reset() part { return part{&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}} }

func jump(chain string) part { return part{&expr.Verdict{Kind: expr.VerdictJump, Chain: chain}} }
