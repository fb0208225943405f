// Package nft builds the matches and actions from which vip/nat and vip/drain put their nftables rules together. It writes nothing to the
// kernel.
package nft

import (
	"encoding/binary"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// Part is a fragment of a rule, such as a match or an action. A rule is the concatenation of its parts.
type Part = []expr.Any

// Register is the first of the kernel's 4-byte registers that hold a value. A method that takes a value expects that this part loads it
// into the same register. For example, r.InSet(r.Address(ipv4, Source), "clients") is "ip saddr @clients".
type Register uint32

// End selects the source or the destination of a packet. IP, TCP and UDP headers have the source field directly before the destination
// field, so the value is used to compute the field's offset.
type End uint32

// The two ends.
const (
	Source End = iota
	Destination
)

// Family has what differs between the rules for IPv4 and IPv6.
type Family struct {
	TableFamily  nftables.TableFamily
	AddressType  nftables.SetDatatype
	SourceOffset uint32 // of the source address in the IP header
	ICMP         byte   // the protocol number
}

// IPv4 has the offsets of RFC 791.
func IPv4() Family {
	return Family{TableFamily: nftables.TableFamilyIPv4, AddressType: nftables.TypeIPAddr, SourceOffset: 12, ICMP: unix.IPPROTO_ICMP}
}

// IPv6 has the offsets of RFC 8200.
func IPv6() Family {
	return Family{TableFamily: nftables.TableFamilyIPv6, AddressType: nftables.TypeIP6Addr, SourceOffset: 8, ICMP: unix.IPPROTO_ICMPV6}
}

func (f Family) IsIPv4() bool { return f.TableFamily == nftables.TableFamilyIPv4 }

// NativeEndian encodes a value from the metadata of a packet, such as its mark.
func NativeEndian(n uint32) []byte { return binary.NativeEndian.AppendUint32(nil, n) }

// BigEndian encodes a value from a header, such as a port.
func BigEndian(n uint16) []byte { return binary.BigEndian.AppendUint16(nil, n) }

func (r Register) Meta(key expr.MetaKey) Part { return Part{&expr.Meta{Key: key, Register: uint32(r)}} }

func (r Register) Payload(base expr.PayloadBase, offset, length uint32) Part {
	return Part{&expr.Payload{DestRegister: uint32(r), Base: base, Offset: offset, Len: length}}
}

func (r Register) Address(f Family, e End) Part {
	return r.Payload(expr.PayloadBaseNetworkHeader, f.SourceOffset+uint32(e)*f.AddressType.Bytes, f.AddressType.Bytes)
}

func (r Register) Port(e End) Part {
	const portBytes = 2
	return r.Payload(expr.PayloadBaseTransportHeader, portBytes*uint32(e), portBytes)
}

// Masked computes (value & mask) ^ xor.
func (r Register) Masked(value Part, mask, xor []byte) Part {
	return slices.Concat(value, Part{
		&expr.Bitwise{SourceRegister: uint32(r), DestRegister: uint32(r), Len: uint32(len(mask)), Mask: mask, Xor: xor},
	})
}

func (r Register) Compare(value Part, op expr.CmpOp, with ...byte) Part {
	return slices.Concat(value, Part{&expr.Cmp{Op: op, Register: uint32(r), Data: with}})
}

// Between includes both bounds.
func (r Register) Between(value Part, lowest, highest []byte) Part {
	return r.Compare(r.Compare(value, expr.CmpOpGte, lowest...), expr.CmpOpLte, highest...)
}

// CompareBits compares the bits of a 32-bit value that mask selects.
func (r Register) CompareBits(value Part, mask uint32, op expr.CmpOp, bits uint32) Part {
	return r.Compare(r.Masked(value, NativeEndian(mask), NativeEndian(0)), op, NativeEndian(bits)...)
}

func (r Register) AnyBit(value Part, bits uint32) Part {
	return r.CompareBits(value, bits, expr.CmpOpNeq, 0)
}

func (r Register) InSet(value Part, set string) Part {
	return slices.Concat(value, Part{&expr.Lookup{SourceRegister: uint32(r), SetName: set}})
}

func (r Register) NotInSet(value Part, set string) Part {
	return slices.Concat(value, Part{&expr.Lookup{SourceRegister: uint32(r), SetName: set, Invert: true}})
}

func (r Register) Protocol(number byte) Part {
	return r.Compare(r.Meta(expr.MetaKeyL4PROTO), expr.CmpOpEq, number)
}

// The flags of TCP (RFC 9293 section 3.1).
const (
	FIN = 0x01
	SYN = 0x02
	RST = 0x04
	ACK = 0x10
)

// TCPFlags does not check the protocol.
func (r Register) TCPFlags(mask byte, op expr.CmpOp, with byte) Part {
	const offset = 13
	return r.Compare(r.Masked(r.Payload(expr.PayloadBaseTransportHeader, offset, 1), []byte{mask}, []byte{0}), op, with)
}

// CompareName compares the name or the kind of an interface, which the kernel pads to a fixed length.
func (r Register) CompareName(key expr.MetaKey, op expr.CmpOp, name string) Part {
	padded := make([]byte, unix.IFNAMSIZ)
	copy(padded, name)
	return r.Compare(r.Meta(key), op, padded...)
}

func (r Register) ArrivesByEthernet() Part {
	return r.Compare(r.Meta(expr.MetaKeyIIFTYPE), expr.CmpOpEq, binary.NativeEndian.AppendUint16(nil, unix.ARPHRD_ETHER)...)
}

// IsLocal matches an address of this host if op is CmpOpEq, and any other address if op is CmpOpNeq.
func (r Register) IsLocal(e End, op expr.CmpOp) Part {
	addressType := Part{&expr.Fib{Register: uint32(r), ResultADDRTYPE: true, FlagSADDR: e == Source, FlagDADDR: e == Destination}}
	return r.Compare(addressType, op, NativeEndian(unix.RTN_LOCAL)...)
}

// Socket loads a property of the local socket that would get the packet. It ends the rule if there is no such socket.
func (r Register) Socket(key expr.SocketKey) Part {
	return Part{&expr.Socket{Key: key, Register: uint32(r)}}
}

// HasSocket accepts both values of the flag "transparent". Unlike the other keys, it is also defined during a handshake and in TIME_WAIT.
func (r Register) HasSocket() Part {
	return r.Compare(r.Socket(expr.SocketKeyTransparent), expr.CmpOpLte, 1)
}

func (r Register) MarkBitsAre(mask, bits uint32) Part {
	return r.CompareBits(r.Meta(expr.MetaKeyMARK), mask, expr.CmpOpEq, bits)
}

// SetMarkBits changes the bits of the packet mark that mask selects.
func (r Register) SetMarkBits(mask, bits uint32) Part {
	mark := r.Masked(r.Meta(expr.MetaKeyMARK), NativeEndian(^mask), NativeEndian(bits))
	return append(mark, &expr.Meta{Key: expr.MetaKeyMARK, Register: uint32(r), SourceRegister: true})
}

// Count adds the packet to a named counter.
func Count(name string) Part {
	return Part{&expr.Objref{Type: int(nftables.ObjTypeCounter), Name: name}}
}

// Accept ends this base chain. Later ones can still drop the packet.
func Accept() Part { return Part{&expr.Verdict{Kind: expr.VerdictAccept}} }

// Drop discards the packet without a response.
func Drop() Part { return Part{&expr.Verdict{Kind: expr.VerdictDrop}} }

// Return continues in the chain that has jumped here.
func Return() Part { return Part{&expr.Verdict{Kind: expr.VerdictReturn}} }

// GoTo continues in another chain, and does not return.
func GoTo(chain string) Part { return Part{&expr.Verdict{Kind: expr.VerdictGoto, Chain: chain}} }

// Jump continues in another chain, and returns unless that has a verdict.
func Jump(chain string) Part { return Part{&expr.Verdict{Kind: expr.VerdictJump, Chain: chain}} }
