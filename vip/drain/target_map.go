package drain

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"headgate/vip/nft"
)

// One nftables map has the target of each VIP: the host that gets the packets of unknown connections. A lookup fills several registers.
//
// nft has no syntax for that, but administrators save their firewall with "nft list ruleset", and load that file at boot. nft believes
// that a lookup fills only its first register, so no rule reads that one. Before the lookup, a rule loads a "stand-in" into each register
// that it will read. The kernel overwrites the stand-ins, and nft prints them. A saved copy of the rules therefore loads, but does nothing.

// targetMapName deliberately ends with a space, which nft drops when it loads a saved copy. The next change of a target then fails, and
// the table is written anew.
const targetMapName = "next_host "

func (fam family) defineTargetMap(table *nftables.Table) (*nftables.Set, error) {
	// The types only have to have the right sizes. nft would print an interface index as a name, which may not exist yet at boot.
	word, fourWords := nftables.TypeMark, nftables.TypeIP6Addr
	value, err := nftables.ConcatSetType(word, fam.AddressType, fourWords, word)
	if err != nil {
		return nil, err
	}
	return &nftables.Set{
		Table: table, ID: targetMapID, Name: targetMapName, IsMap: true, HasTimeout: true, KeyType: fam.AddressType, DataType: value,
	}, nil
}

// encode returns the target as a value of the map. Between a first and a last register that are 0, it has the host's address, and four
// fields of one register each:
//
//   - the index of the interface that leads to the host
//   - the hop limit for forwarded packets
//   - the hop limit for copies, or 0 if the other hosts do not recognize copies
//   - the takeover ID
func (t target) encode() []byte {
	// Each host subtracts one from the hop limit, and forwarding stops at 1. So the limit is one more than the number of hops.
	forwardHopLimit := byte(MaxHops + 1) // for a line of previous owners
	copyHopLimit := byte(0)
	if t.ring.Hosts > 0 {
		forwardHopLimit = byte(t.ring.Hosts + 1)
	}
	if t.ring.Copies {
		copyHopLimit = copyHopsOffset + forwardHopLimit
	}
	b := binary.NativeEndian.AppendUint32(t.host.AsSlice(), uint32(t.linkIndex))
	b = append(b, forwardHopLimit, 0, 0, 0, copyHopLimit, 0, 0, 0) // each hop limit is padded to a whole register
	zero := make([]byte, wordBytes)
	return slices.Concat(zero, binary.NativeEndian.AppendUint32(b, t.ring.TakeoverID), zero)
}

// parseTarget decodes the result of encode.
func parseTarget(b []byte, addressBytes int) (target, bool) {
	const fieldCount, zeroCount = 4, 2
	if addressBytes == 0 || len(b) != addressBytes+(fieldCount+zeroCount)*wordBytes {
		return target{}, false
	}
	host, ok := netip.AddrFromSlice(b[wordBytes : wordBytes+addressBytes])
	fields := slices.Collect(slices.Chunk(b[wordBytes+addressBytes:], wordBytes))
	linkIndex, forwardHopLimit, copyHopLimit, takeoverID := fields[0], fields[1][0], fields[2][0], fields[3]
	return target{
		host: host, linkIndex: int(binary.NativeEndian.Uint32(linkIndex)),
		ring: Ring{Hosts: int(forwardHopLimit) - 1, Copies: copyHopLimit != 0, TakeoverID: binary.NativeEndian.Uint32(takeoverID)},
	}, ok
}

// These methods return the registers that hold the fields after the target's address, in the order of target.encode.
func (fam family) regInterface() uint32    { return regTarget + fam.AddressType.Bytes/wordBytes }
func (fam family) regForwardLimit() uint32 { return fam.regInterface() + 1 }
func (fam family) regCopyLimit() uint32    { return fam.regInterface() + 2 }
func (fam family) regTakeoverID() uint32   { return fam.regInterface() + 3 }
func (fam family) regLast() uint32         { return fam.regInterface() + 4 }

// lookupTarget matches packets to a VIP that has a target, and loads the target. The comparison at the end always holds, but nft prints it
// as "meta length 0", which never does.
func (fam family) lookupTarget(standIns ...expr.Any) []expr.Any {
	loadKey := nft.Register(regTarget).Address(fam.Family, nft.Destination) // also the stand-in for the target's address
	return append(slices.Concat(standIns, loadKey),
		&expr.Meta{Key: expr.MetaKeyLEN, Register: fam.regLast()},
		&expr.Lookup{SourceRegister: regTarget, DestRegister: regTarget - 1, IsDestRegSet: true, SetName: targetMapName, SetID: targetMapID},
		&expr.Cmp{Op: expr.CmpOpEq, Register: fam.regLast(), Data: make([]byte, wordBytes)},
	)
}

func (fam family) compareFieldWithZero(register uint32, op expr.CmpOp) []expr.Any {
	standIn := &expr.Meta{Key: expr.MetaKeyMARK, Register: register}
	return append(fam.lookupTarget(standIn), &expr.Cmp{Op: op, Register: register, Data: make([]byte, wordBytes)})
}

func (fam family) hasTakeoverID() []expr.Any {
	return fam.compareFieldWithZero(fam.regTakeoverID(), expr.CmpOpNeq)
}

// compareCopyHopLimitWithZero compares the target's hop limit for copies with 0, which means that the other hosts do not recognize copies.
func (fam family) compareCopyHopLimitWithZero(op expr.CmpOp) []expr.Any {
	return fam.compareFieldWithZero(fam.regCopyLimit(), op)
}

func (fam family) setHopLimitOfTarget(register uint32) []expr.Any {
	standIn := &expr.Immediate{Register: register, Data: []byte{1}}
	return append(fam.lookupTarget(standIn), fam.setHopLimit(register))
}

// The kernel decrements the duplicate's hop limit.
func (fam family) sendDuplicate() []expr.Any {
	standIn := &expr.Meta{Key: expr.MetaKeyIIF, Register: fam.regInterface()}
	return append(fam.lookupTarget(standIn), &expr.Dup{RegAddr: regTarget, RegDev: fam.regInterface(), IsRegDevSet: true})
}
