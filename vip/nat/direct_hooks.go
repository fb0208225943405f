package nat

import (
	"math"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/vip/drain"
	"headgate/vip/nft"
)

// directHooks returns the base chains, which exist only while some port uses DSR:
//   - fastPath leads to each port's fast path, the chain that passes on the packets of flows that are already known. Hence the word
//     "known" in the names of these chains. It runs after the reassembly of fragments.
//   - icmpErrors passes ICMP errors to the right node.
//   - duplicates cleans up the duplicates of client packets that are sent to the nodes.
func directHooks() (fastPath, icmpErrors, duplicates *nftables.Chain) {
	baseChain := func(name string, hook *nftables.ChainHook, priority nftables.ChainPriority) *nftables.Chain {
		return &nftables.Chain{Name: name, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: &priority}
	}
	// fastPath runs just before the chains of vip/drain, which pass packets on to other gateway hosts.
	fastPath = baseChain("direct_known", nftables.ChainHookPrerouting, drain.Priority-2)
	icmpErrors = baseChain("direct_errors", nftables.ChainHookPrerouting, afterConntrack)
	duplicates = baseChain("direct_copies", nftables.ChainHookOutput, math.MinInt16)
	return fastPath, icmpErrors, duplicates
}

// unhookDirect removes the jumps from the base chains to the ports' chains, so that those chains can be deleted. Until
// writeDirectHooks restores the jumps, all packets take the slower path through each service's filter chain.
func (t *table) unhookDirect() {
	t.directChanged = true // makes writeDirectHooks restore the jumps
	if t.directUnhooked {
		return // The jumps are already gone, for example because another port was removed in the same update.
	}
	t.directUnhooked = true
	fastPath, icmpErrors, _ := directHooks()
	t.removeChain(fastPath)
	t.removeChain(icmpErrors)
	// directMap leads from a service's address, protocol and port to its chain. Create it first, because flushing a missing map fails.
	t.addSet(&nftables.Set{
		Name: directMap, KeyType: nftables.MustConcatSetType(t.AddressType, nftables.TypeInetProto, nftables.TypeInetService), IsMap: true,
		DataType: nftables.TypeVerdict,
	})
	t.conn.FlushSet(t.set(directMap))
}

func (t *table) writeDirectHooks() {
	if !t.directChanged {
		return
	}
	t.unhookDirect()
	t.directChanged = false
	t.directUnhooked = false // It adds new jumps, so the next call of unhookDirect has to remove them.
	fastPath, icmpErrors, duplicates := directHooks()
	if len(t.dsrStateByPort) == 0 {
		t.conn.DelSet(t.set(directMap))
		t.removeChain(duplicates)
		return
	}
	t.writeFastPathHook(t.resetChain(fastPath))
	t.writeErrorHook(t.resetChain(icmpErrors))
	t.fillDirectMap()
	t.writeDuplicatesHook(t.resetChain(duplicates))
}

func (t *table) fillDirectMap() {
	var elements []nftables.SetElement
	for k := range t.dsrStateByPort {
		key, _ := serviceSetKey(k)
		elements = append(elements, nftables.SetElement{
			Key: key, VerdictData: &expr.Verdict{Kind: expr.VerdictGoto, Chain: serviceObjectName(k, "known")},
		})
	}
	t.addElements(directMap, elements...)
}

// writeDuplicatesHook writes the chain that makes an outgoing duplicate look like the client's original packet again.
func (t *table) writeDuplicatesHook(addRule func(...part)) {
	// The ports' chains put one of two labels on each duplicate. The label says whether the client's packet had the flag "don't fragment"
	// (DF). It is stored in the packet field "meta priority", which has nothing to do with the priority of a chain.
	label := first.Meta(expr.MetaKeyPRIORITY)
	labelWithDF, labelWithoutDF := nft.NativeEndian(duplicatePriority), nft.NativeEndian(mayFragmentPriority)
	addRule(first.Compare(label, expr.CmpOpNeq, labelWithDF...), first.Compare(label, expr.CmpOpNeq, labelWithoutDF...), nft.Accept())
	if t.IsIPv4() {
		const checksumOffset = 10 // in the IPv4 header
		// The kernel sets DF in every duplicate. If the original lacked it, write two zero bytes over the flags and the fragment offset. On the
		// newest kernels this rule has no effect, because they do not allow writing the IP flags.
		addRule(first.Compare(label, expr.CmpOpEq, labelWithoutDF...), constant(0, 0), part{&expr.Payload{
			OperationType: expr.PayloadWrite, SourceRegister: regFirst, Base: expr.PayloadBaseNetworkHeader, Offset: flagsOffset, Len: 2,
			CsumType: expr.CsumTypeInet, CsumOffset: checksumOffset,
		}})
	}
	// Finally clear the packet's mark and priority, which the ports' chains have used as variables.
	addRule(setMeta(expr.MetaKeyMARK, constant(nft.NativeEndian(0)...)), setMeta(expr.MetaKeyPRIORITY, constant(nft.NativeEndian(0)...)))
}

func (t *table) writeFastPathHook(addRule func(...part)) {
	addRule(dispatch(t.loadServiceKey(destination), directMap))
	// The next rule drops the responses to health probes, only to keep the kernel's log quiet. vip/pathprobe sends a node a SYN for the
	// service address, and the node responds from that address. This host has the same address, so the kernel would log the SYN-ACK as a
	// "martian" if log_martians is on. The prober still gets the packet, through a packet socket that runs before nftables.
	synAck := tcpFlags(nft.SYN|nft.ACK, expr.CmpOpEq, nft.SYN|nft.ACK)
	notLoopback := first.Compare(first.Meta(expr.MetaKeyIIF), expr.CmpOpNeq, nft.NativeEndian(loopbackIndex)...)
	fromForwardedService := first.InSet(t.loadServiceKey(source), kernelSet)
	fromOwnAddress := first.IsLocal(source, expr.CmpOpEq)
	addRule(synAck, fromForwardedService, notLoopback, fromOwnAddress, nft.Drop())
}

// loopbackIndex is the index of the interface lo in every network namespace.
const loopbackIndex = 1

// writeErrorHook writes the chain that dispatches ICMP errors to the DSR ports. DSR connections have no conntrack entries. So an error that
// conntrack relates to a connection is not about DSR, and the chain skips it with the verdict accept.
func (t *table) writeErrorHook(addRule func(...part)) {
	lowestICMPType, highestICMPType := byte(3), byte(3) // "destination unreachable", which includes "fragmentation needed"
	if !t.IsIPv4() {
		lowestICMPType, highestICMPType = 1, 2 // "destination unreachable" and "packet too big"
	}
	icmpType := part{&expr.Payload{DestRegister: regFirst, Base: expr.PayloadBaseTransportHeader, Len: 1}}
	addRule(first.Compare(first.Meta(expr.MetaKeyL4PROTO), expr.CmpOpNeq, t.ICMP), nft.Accept())
	addRule(first.Protocol(t.ICMP), first.Compare(icmpType, expr.CmpOpLt, lowestICMPType), nft.Accept())
	addRule(first.Protocol(t.ICMP), first.Compare(icmpType, expr.CmpOpGt, highestICMPType), nft.Accept())
	addRule(ctState(expr.CtStateBitRELATED), nft.Accept())
	for k := range t.dsrStateByPort {
		// An ICMP error belongs to this port if it is addressed to the service, and quotes a packet that the port has sent.
		for _, quoted := range t.quotedPackets(k) {
			addRule(first.Compare(first.Address(t.Family, destination), expr.CmpOpEq, k.Address.Addr().AsSlice()...), quoted.matches,
				nft.GoTo(serviceObjectName(k, "error")))
		}
	}
}

// quotedPacket describes one possible header layout of the packet that an ICMP error quotes. That packet is a response from the service to
// a client, which could not be delivered.
type quotedPacket struct {
	// matches tests that the quoted packet has this layout, and was sent from the service port.
	matches part
	// receiver loads the quoted packet's destination, which is the client.
	receiver clientFields
}

// quotedPackets returns the supported layouts for a service port. Packets with IPv4 options, or with IPv6 extension headers other than
// the fragment header, are not supported.
func (f family) quotedPackets(k forward.Key) []quotedPacket {
	const (
		icmpBytes     = 8
		fragmentBytes = 8
		protocol4At   = 9 // the offset of the protocol number in the IPv4 header
		protocol6At   = 6 // the same in the IPv6 header
		portBytes     = 2
	)
	// load reads bytes of the quoted packet, which follows the ICMP header.
	load := func(offset, length, register uint32) part {
		return part{&expr.Payload{DestRegister: register, Base: expr.PayloadBaseTransportHeader, Offset: icmpBytes + offset, Len: length}}
	}
	layout := func(precondition part, protocolAt, portsAt uint32) quotedPacket {
		hasProtocol := first.Compare(load(protocolAt, 1, regFirst), expr.CmpOpEq, protocolOf(k))
		isFromServicePort := first.Compare(load(portsAt, portBytes, regFirst), expr.CmpOpEq, nft.BigEndian(k.Address.Port())...)
		clientAddress := load(f.SourceOffset+f.AddressType.Bytes, f.AddressType.Bytes, regFirst) // the destination follows the source
		clientPort := load(portsAt+portBytes, portBytes, f.regAfterAddress())
		return quotedPacket{
			matches:  slices.Concat(precondition, hasProtocol, isFromServicePort),
			receiver: clientFields{clientAddress, clientPort},
		}
	}
	headerBytes := f.SourceOffset + 2*f.AddressType.Bytes // an IP header ends with its two addresses
	if f.IsIPv4() {
		return []quotedPacket{layout(nil, protocol4At, headerBytes)}
	}
	all := []quotedPacket{layout(nil, protocol6At, headerBytes)}
	// A large UDP response may have a fragment header, whose first byte then holds the protocol number.
	if k.Transport == model.UDP {
		isFragment := first.Compare(load(protocol6At, 1, regFirst), expr.CmpOpEq, unix.IPPROTO_FRAGMENT)
		all = append(all, layout(isFragment, headerBytes, headerBytes+fragmentBytes))
	}
	return all
}
