package nat

import (
	"slices"

	"github.com/google/nftables/expr"

	"headgate/gateway/forward"
	"headgate/vip/dsr"
	"headgate/vip/nft"
)

// clientFields holds the nftables expressions that load a client's address and port from a packet. If port is nil, only the address is
// hashed.
type clientFields struct{ address, port part }

// The port is loaded directly after the address, so that one hash covers both.
func (f family) sender() clientFields {
	return clientFields{first.Address(f.Family, source), nft.Register(f.regAfterAddress()).Port(source)}
}

func setMeta(key expr.MetaKey, value part) part {
	return slices.Concat(value, part{&expr.Meta{Key: key, Register: regFirst, SourceRegister: true}})
}

func constant(value ...byte) part { return part{&expr.Immediate{Register: regFirst, Data: value}} }

// hash returns the expressions that compute a hash of the client in the range [offset, offset+modulus), and store it in the packet's
// priority field. Later expressions use that field as a map key. They do not use the hash directly, because a bare hash has no data type,
// and the nft command cannot load a saved rule that looks up such a value.
func (f family) hash(c clientFields, modulus, offset uint32) part {
	length := f.AddressType.Bytes
	if c.port != nil {
		length += 4 // the port fills a whole register
	}
	return setMeta(expr.MetaKeyPRIORITY,
		slices.Concat(c.address, c.port,
			part{&expr.Hash{SourceRegister: regFirst, DestRegister: regFirst, Length: length, Modulus: modulus, Seed: hashSeed, Offset: offset}}))
}

// flowHash has its top bit clear.
func (f family) flowHash(c clientFields) part {
	const modulus, offset = dsr.ClientBit, 0
	return f.hash(c, modulus, offset)
}

// clientHash identifies a client for session affinity by its address. Its top bit is set, so it never equals a flowHash.
func (f family) clientHash(c clientFields) part {
	const modulus, offset = dsr.ClientBit, dsr.ClientBit
	return f.hash(clientFields{address: c.address}, modulus, offset)
}

// slotHash selects one of a service's slots, the hash buckets that map to its backends. With session affinity it ignores the port, so
// that all connections of a client get the same slot.
func (f family) slotHash(s *forward.Service, c clientFields, slots int) part {
	if s.AffinityTimeout > 0 {
		c.port = nil
	}
	return f.hash(c, uint32(slots), firstSlot)
}
