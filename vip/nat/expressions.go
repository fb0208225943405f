package nat

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
	"headgate/vip/nft"
)

type family struct {
	nft.Family
	nftTable            *nftables.Table
	portUnreachableCode uint8
	loopbackPrefix      []byte // the leading bytes of a loopback address
	unspecified         netip.Addr
}

func families() []family {
	return []family{
		{
			Family: nft.IPv4(), nftTable: &nftables.Table{Family: nftables.TableFamilyIPv4, Name: TableName},
			portUnreachableCode: 3, loopbackPrefix: []byte{127}, unspecified: netip.IPv4Unspecified(),
		},
		{
			Family: nft.IPv6(), nftTable: &nftables.Table{Family: nftables.TableFamilyIPv6, Name: TableName},
			portUnreachableCode: 4, loopbackPrefix: netip.IPv6Loopback().AsSlice(), unspecified: netip.IPv6Unspecified(),
		},
	}
}

func (f family) hasFamilyOf(a netip.Addr) bool { return a.BitLen() == 8*int(f.AddressType.Bytes) }

type part = nft.Part

const (
	regFirst = unix.NFT_REG32_00
	// first is where a part loads its value by convention, and where the next part finds it.
	first = nft.Register(regFirst)
	// regSpare holds a second value. It is the ninth register, so it does not overlap an IPv6 address and a port that start in regFirst.
	regSpare = unix.NFT_REG32_08
)

// Each register has 4 bytes.
func (f family) regAfterAddress() uint32 { return regFirst + f.AddressType.Bytes/4 }

const source, destination = nft.Source, nft.Destination

// loadPortKey loads the set key "protocol . port".
func loadPortKey(e nft.End, register uint32) part {
	return append(nft.Register(register).Meta(expr.MetaKeyL4PROTO), nft.Register(register+1).Port(e)...)
}

// loadServiceKey loads the set key "address . protocol . port".
func (f family) loadServiceKey(e nft.End) part {
	return append(first.Address(f.Family, e), loadPortKey(e, f.regAfterAddress())...)
}

// ct loads a property of the packet's conntrack entry. Addresses and ports are the original ones, before NAT.
func ct(key expr.CtKey) part { return part{&expr.Ct{Key: key, Register: regFirst}} }

func inNetwork(address part, network netip.Prefix) part {
	return addrRange{network.Addr(), lastAddress(network)}.matches(address)
}

func lookupInMap(value part, name string, register uint32) part {
	return slices.Concat(value, part{&expr.Lookup{SourceRegister: regFirst, SetName: name, DestRegister: register, IsDestRegSet: true}})
}

// dispatch applies the verdict that a verdict map has for the value.
func dispatch(value part, name string) part { return lookupInMap(value, name, unix.NFT_REG_VERDICT) }

// syn matches the TCP packets that open a connection if op is CmpOpEq, and all other TCP packets if op is CmpOpNeq.
func syn(op expr.CmpOp) part { return tcpFlags(nft.SYN|nft.ACK, op, nft.SYN) }

func tcpFlags(mask byte, op expr.CmpOp, with byte) part {
	return append(first.Protocol(unix.IPPROTO_TCP), first.TCPFlags(mask, op, with)...)
}

func ctState(bits uint32) part { return first.AnyBit(ct(expr.CtKeySTATE), bits) }

// isReply matches the packets that travel towards the side that opened the connection.
func isReply() part {
	const replyDirection = 1 // IP_CT_DIR_REPLY
	return first.Compare(ct(expr.CtKeyDIRECTION), expr.CmpOpEq, replyDirection)
}

// destinationNAT is the conntrack status bit IPS_DST_NAT.
const destinationNAT = 1 << 5

// isServiceFlow matches the connections that these rules have translated to a service's backend. They have headgate's bit in their
// conntrack mark, which tells them apart from connections that other software has translated.
func isServiceFlow() part {
	return append(first.AnyBit(ct(expr.CtKeyMARK), conntrack.Mark), first.AnyBit(ct(expr.CtKeySTATUS), destinationNAT)...)
}

func markFlow(bit uint32) part { return setFlowMark(bit, bit) }

func unmarkFlow(bit uint32) part { return setFlowMark(bit, 0) }

func setFlowMark(mask, bits uint32) part {
	newMark := first.Masked(ct(expr.CtKeyMARK), nft.NativeEndian(^mask), nft.NativeEndian(bits))
	storeMark := &expr.Ct{Key: expr.CtKeyMARK, Register: regFirst, SourceRegister: true}
	return append(newMark, storeMark)
}

// bridged matches frames that only cross a bridge on this host, for example between two virtual machines. If the kernel module br_netfilter
// is loaded, such frames pass the forward hook just like packets that this host routes. Their metadata does not tell them apart, not even
// "meta pkttype". The only difference is that their destination MAC address is not one of this host's.
func bridged() part {
	const oifKind = 27 // NFT_META_OIFKIND, the kind of the outgoing interface
	const hardwareBytes = 6
	destinationMAC := first.Payload(expr.PayloadBaseLLHeader, 0, hardwareBytes)
	leavesByBridge := first.CompareName(oifKind, expr.CmpOpEq, "bridge")
	isForAnotherHost := first.NotInSet(destinationMAC, hardwareSet)
	return slices.Concat(leavesByBridge, first.ArrivesByEthernet(), isForAnotherHost)
}

func reset() part { return part{&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}} }

// clampMSS lowers the maximum segment size in a SYN or SYN-ACK to what the routes in both directions carry, and never raises it. A tunnel
// to the nodes often has a smaller MTU than the client and the pod, and the ICMP error that would tell them is often filtered.
func clampMSS() part {
	const optionMSS, valueOffset, valueBytes = 2, 2, 2
	return part{
		&expr.Rt{Key: expr.RtTCPMSS, Register: regFirst},
		&expr.Byteorder{SourceRegister: regFirst, DestRegister: regFirst, Op: expr.ByteorderHton, Len: valueBytes, Size: valueBytes},
		&expr.Exthdr{SourceRegister: regFirst, Op: expr.ExthdrOpTcpopt, Type: optionMSS, Offset: valueOffset, Len: valueBytes},
	}
}
