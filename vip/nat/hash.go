package nat

import (
	"slices"

	"github.com/google/nftables/expr"

	"headgate/gateway/forward"
	"headgate/vip/dsr"
)

// clientFields say where a packet names its client.
type clientFields struct{ address, port part }

func (f family) sender() clientFields {
	return clientFields{f.ip(source, first), port(source, f.second())}
}

func setMeta(key expr.MetaKey, value part) part {
	return slices.Concat(value, part{&expr.Meta{Key: key, Register: first, SourceRegister: true}})
}

func constant(value ...byte) part { return part{&expr.Immediate{Register: first, Data: value}} }

// hash puts a hash of the client into the priority of the packet. nft cannot load a saved rule that looks a bare hash up, and the priority
// gives it a type.
func (f family) hash(c clientFields, modulus, offset uint32) part {
	length := f.address.Bytes
	if c.port != nil {
		length += 4
	}
	return setMeta(expr.MetaKeyPRIORITY, slices.Concat(c.address, c.port, part{&expr.Hash{SourceRegister: first, DestRegister: first, Length: length, Modulus: modulus, Seed: seed, Offset: offset}}))
}

func (f family) flowHash(c clientFields) part { return f.hash(c, dsr.ClientBit, 0) }

func (f family) clientHash(c clientFields) part {
	return f.hash(clientFields{address: c.address}, dsr.ClientBit, dsr.ClientBit)
}

func (f family) slotHash(s *forward.Service, c clientFields, slots int) part {
	if s.Affinity > 0 {
		c.port = nil
	}
	return f.hash(c, uint32(slots), firstSlot)
}
