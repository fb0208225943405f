package speaker

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"math"
	"net"
	"slices"
	"time"

	"headgate/vip/election"
	"headgate/vip/grade"
	"headgate/vip/served"
)

// This file defines the message in which each host tells the other hosts about its health and its virtual IPs (VIPs). The message is
// sent with every heartbeat. These limits keep it within MaxMessageBytes, which a test checks.
const (
	// MaxMessageBytes is the maximum size of a message. It lets a heartbeat fit into any common MTU.
	MaxMessageBytes = 1000
	// MaxVIPs is the maximum number of separately elected VIPs. Each may have many addresses that move together.
	MaxVIPs = 64
	// MaxHosts is the size of the largest supported group.
	MaxHosts = 16
	// maxSuccessors is how many different successors one message can name. A successor is a host to which the sender offers one of its VIPs.
	// An entry refers to its successor by a number of four bits, in which 0 means none, so 15 is the limit.
	maxSuccessors = MaxHosts - 1
	// maxMACAddresses is how many of its MAC addresses a host reports. Other hosts use them to recognize its ARP and NDP packets.
	maxMACAddresses = 8
	maxRequests     = 4
)

// version is the first byte of a message. A message with another version is rejected with an error.
const version = 1

type claimState uint8

const (
	claimNone     claimState = iota
	claimAdopting            // the host has restarted, and its kernel still has the address
	claimProbing             // the host is checking that the VIP is unused, or is about to join the hosts that announce it (ECMP)
	claimActive
)

// entry is what one host reports about one VIP.
type entry struct {
	ID       uint32 // vipID of the VIP's name
	Claim    claimState
	CanServe bool   // the link is up, the kernel accepts the address, and the administrator has not released the VIP
	Priority uint8  // 1–254
	Term     uint32 // rises with each change of owner; a host that is not the owner sends the highest term that it has seen
	// OfferedTo is the hostID of the successor that the owner asks to take over, or 0. A former owner uses the field for another purpose: it
	// puts its own hostID here for as long as it still serves its old connections.
	OfferedTo uint32
	Manual    bool // the administrator ordered the move, so a better candidate does not preempt the successor

	independent bool // the VIP needs no proxy; not sent, but set from the receiver's configuration
}

func (e *entry) claiming() bool { return e.Claim == claimProbing || e.Claim == claimAdopting }

// moveRequest asks the current owner of a VIP to hand it to the host with the ID To. Nonce identifies the request, so that it is
// handled only once.
type moveRequest struct {
	Nonce, VIP, To uint32
}

// message is the state of one host, published as a whole whenever it changes.
type message struct {
	BootID       uint64 // the random ID of the sending process
	Sequence     uint64 // rises with each message of that process
	Ready        bool   // the proxy serves a complete configuration
	Draining     bool   // the administrator wants the host to hand its VIPs over
	Leaving      bool   // the process is shutting down
	LongLifetime bool   // the host's addresses expire after Timing.LongLifetime
	RingEnabled  bool   // the host forwards the packets of a moved VIP to the host that still has their connection
	MACAddresses []net.HardwareAddr
	Entries      []entry
	Requests     []moveRequest

	Level       int    // the host's health grade, from 0 (healthy) to 3 (down)
	GradeCauses uint32 // one bit per cause of that grade; see grade.Assessment.Bits
	HoldsBack   bool   // the host does not yet want VIPs from an equally healthy host
	Impeded     bool   // the host cannot fully serve some VIPs, and has marked their entries with the lowest priority
	// AllowsTakeover lets a healthier host take the VIPs without an offer, because this host hears nobody.
	AllowsTakeover bool

	// LoadedConfig summarizes the configuration that the host's proxy has loaded. It is zero while that is unknown.
	LoadedConfig served.Summary
}

// reservedVIPID marks an "extension record", which carries the grade or LoadedConfig.
//
// Such a record is disguised as a moveRequest, because a host rejects a message with additional bytes, but ignores a move request
// for an unknown VIP. The record has reservedVIPID as its VIP, and uses Nonce and To as two 32-bit slots for data.
//
// A message ends with the list of all records, in this order:
//
//  1. The real move requests.
//  2. Six extension records with LoadedConfig, if it is known. A later release may add more after them.
//  3. One extension record with the health grade. It must stay last, because that is where every host reads it.
const reservedVIPID = 0

// These are the bits in the first slot of the grade's record.
const (
	gradeLevelMask      = 0xff
	gradeHoldsBack      = 1 << 8
	gradeImpeded        = 1 << 9
	gradeAllowsTakeover = 1 << 10
)

func extensionRecord(first, second uint32) moveRequest {
	return moveRequest{Nonce: first, VIP: reservedVIPID, To: second}
}

// extensionRecord64 stores a 64-bit value in both slots, with the high half first.
func extensionRecord64(value uint64) moveRequest {
	return extensionRecord(uint32(value>>32), uint32(value))
}

func (r moveRequest) slots() (first, second uint32) { return r.Nonce, r.To }

func (r moveRequest) value64() uint64 { return uint64(r.Nonce)<<32 | uint64(r.To) }

func (msg *message) records() []moveRequest {
	levelAndFlags := uint32(msg.Level)
	if msg.HoldsBack {
		levelAndFlags |= gradeHoldsBack
	}
	if msg.Impeded {
		levelAndFlags |= gradeImpeded
	}
	if msg.AllowsTakeover {
		levelAndFlags |= gradeAllowsTakeover
	}
	gradeRecord := extensionRecord(levelAndFlags, msg.GradeCauses)
	return slices.Concat(msg.Requests, summaryRecords(msg.LoadedConfig), []moveRequest{gradeRecord})
}

func summaryRecords(s served.Summary) []moveRequest {
	if s == (served.Summary{}) {
		return nil
	}
	return []moveRequest{
		extensionRecord(s.Scope, s.Digest),
		extensionRecord64(uint64(s.AsOf)),
		extensionRecord(s.Cluster, s.Routes),
		extensionRecord(s.FailingSources, uint32(s.Flags)),
		extensionRecord64(s.SharesRevision),
		extensionRecord(s.Shares, 0),
	}
}

func summaryOf(records []moveRequest) served.Summary {
	const minRecords = 7 // six for the summary, and one for the grade
	if len(records) < minRecords {
		return served.Summary{}
	}
	var s served.Summary
	var flags uint32
	s.Scope, s.Digest = records[0].slots()
	s.AsOf = time.Duration(records[1].value64())
	s.Cluster, s.Routes = records[2].slots()
	s.FailingSources, flags = records[3].slots()
	s.Flags = served.Flags(flags)
	s.SharesRevision = records[4].value64()
	s.Shares, _ = records[5].slots()
	return s
}

// Only the last extension record of a message really holds the grade. The ones before it hold LoadedConfig, which summaryOf decodes.
// Reading those as a grade does no harm, because the last record overwrites every field that they have set.
func (msg *message) addRecord(r moveRequest) {
	isExtensionRecord := r.VIP == reservedVIPID
	if !isExtensionRecord {
		msg.Requests = append(msg.Requests, r)
		return
	}
	levelAndFlags, causes := r.slots()
	msg.Level = int(levelAndFlags & gradeLevelMask)
	msg.GradeCauses = causes
	msg.HoldsBack = levelAndFlags&gradeHoldsBack != 0
	msg.Impeded = levelAndFlags&gradeImpeded != 0
	msg.AllowsTakeover = levelAndFlags&gradeAllowsTakeover != 0
}

// assessment returns the health grade that the host has sent. It does not take Ready into account.
func (msg *message) assessment() grade.Assessment {
	if msg == nil {
		return grade.Assessment{}
	}
	return grade.FromBits(msg.Level, msg.GradeCauses)
}

// These are the bits in the flags byte of a message.
const (
	flagReady = 1 << iota
	flagDraining
	flagLeaving
	flagLongLifetime
	_ // unused; the next flag must keep its position
	flagRingEnabled
)

// These are the bits in the flags byte of an entry.
const (
	entryClaimMask      = 0b11
	entryCanServe       = 1 << 2
	entryManual         = 1 << 3
	entrySuccessorShift = 4 // the upper four bits are a 1-based index into the successors; 0 means no offer
)

// vipID returns the ID of a VIP in messages, which is never reservedVIPID.
func vipID(name string) uint32 { return max(reservedVIPID+1, hash32("vip\x00"+name)) }

// id returns the VIP's ID in messages. For a BGP VIP, the ID also depends on the mode. So if one host is configured for ARP and another for
// BGP, neither mistakes the other for the owner of its VIP.
func (v VIP) id() uint32 {
	if v.Mode.BGP() {
		return vipID(v.Name + "\x00" + string(v.Mode))
	}
	return vipID(v.Name)
}

// hostID returns the ID of a host in messages, which is never 0.
func hostID(h election.Host) uint32 { return max(1, hash32("host\x00"+string(h))) }

func hash32(text string) uint32 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(text)) // documented never to fail
	return h.Sum32()
}

// encode writes the message: version, flags, boot ID, sequence, MAC addresses, successors, entries, records. Each list begins with one
// byte for its length. Numbers are big-endian or, where most of them are small, unsigned varints.
func (msg *message) encode() []byte {
	b := append(make([]byte, 0, 256), version, msg.flags())
	b = binary.BigEndian.AppendUint64(b, msg.BootID)
	b = binary.AppendUvarint(b, msg.Sequence)
	macs := msg.MACAddresses[:min(len(msg.MACAddresses), maxMACAddresses)]
	b = append(b, byte(len(macs)))
	for _, a := range macs {
		var fixed [6]byte // each MAC address takes exactly six bytes
		copy(fixed[:], a)
		b = append(b, fixed[:]...)
	}
	successors := msg.successors()
	b = append(b, byte(len(successors)))
	for _, id := range successors {
		b = binary.BigEndian.AppendUint32(b, id)
	}
	b = append(b, byte(len(msg.Entries)))
	for _, e := range msg.Entries {
		b = e.appendTo(b, successors)
	}
	records := msg.records()
	b = append(b, byte(len(records)))
	for _, r := range records {
		for _, n := range []uint32{r.Nonce, r.VIP, r.To} {
			b = binary.BigEndian.AppendUint32(b, n)
		}
	}
	return b
}

func (msg *message) flags() byte {
	var f byte
	for _, bit := range []struct {
		set  bool
		flag byte
	}{
		{msg.Ready, flagReady}, {msg.Draining, flagDraining}, {msg.Leaving, flagLeaving}, {msg.LongLifetime, flagLongLifetime},
		{msg.RingEnabled, flagRingEnabled},
	} {
		if bit.set {
			f |= bit.flag
		}
	}
	return f
}

// successors lists the hosts to which the entries offer VIPs. To save space, an entry refers to its successor by its position in this
// list. Offers to hosts beyond maxSuccessors are left out of this message.
func (msg *message) successors() []uint32 {
	var ids []uint32
	for _, e := range msg.Entries {
		isNewSuccessor := e.OfferedTo != 0 && !slices.Contains(ids, e.OfferedTo)
		if isNewSuccessor && len(ids) < maxSuccessors {
			ids = append(ids, e.OfferedTo)
		}
	}
	return ids
}

func (e entry) appendTo(b []byte, successors []uint32) []byte {
	successorNumber := 1 + slices.Index(successors, e.OfferedTo) // 0 without an offer, because Index then returns -1
	bits := byte(e.Claim) | byte(successorNumber)<<entrySuccessorShift
	if e.CanServe {
		bits |= entryCanServe
	}
	if e.Manual {
		bits |= entryManual
	}
	b = binary.BigEndian.AppendUint32(b, e.ID)
	b = append(b, bits, e.Priority)
	return binary.AppendUvarint(b, uint64(e.Term))
}

var errInvalidMessage = errors.New("the state of another host cannot be read")

// reader decodes a message. If the input is too short or invalid, it sets fault and returns zeros, so callers can check once at the end.
type reader struct {
	rest  []byte
	fault bool
}

func (r *reader) take(n int) []byte {
	if len(r.rest) < n {
		r.fault = true
		r.rest = nil
		return make([]byte, n)
	}
	taken := r.rest[:n]
	r.rest = r.rest[n:]
	return taken
}

func (r *reader) byte() byte   { return r.take(1)[0] }
func (r *reader) u32() uint32  { return binary.BigEndian.Uint32(r.take(4)) }
func (r *reader) u64() uint64  { return binary.BigEndian.Uint64(r.take(8)) }
func (r *reader) count() int   { return int(r.byte()) }
func (r *reader) failed() bool { return r.fault }

func (r *reader) uvarint(maxValue uint64) uint64 {
	v, n := binary.Uvarint(r.rest)
	if n <= 0 || v > maxValue {
		r.fault = true
		r.rest = nil
		return 0
	}
	r.rest = r.rest[n:]
	return v
}

// The errors of decode wrap errInvalidMessage.
func decode(encoded []byte) (*message, error) {
	r := &reader{rest: encoded}
	if v := r.byte(); v != version {
		return nil, fmt.Errorf("%w: version %d, this host speaks %d: let all hosts run the same version of headgate",
			errInvalidMessage, v, version)
	}
	flags := r.byte()
	msg := &message{
		Ready:        flags&flagReady != 0,
		Draining:     flags&flagDraining != 0,
		Leaving:      flags&flagLeaving != 0,
		LongLifetime: flags&flagLongLifetime != 0,
		RingEnabled:  flags&flagRingEnabled != 0,
		BootID:       r.u64(),
		Sequence:     r.uvarint(math.MaxInt64),
	}
	for range r.count() {
		msg.MACAddresses = append(msg.MACAddresses, bytes.Clone(r.take(6)))
	}
	var successors []uint32
	for range r.count() {
		successors = append(successors, r.u32())
	}
	for n := r.count(); n > 0 && !r.failed(); n-- {
		msg.Entries = append(msg.Entries, r.entry(successors))
	}
	var extensionRecords []moveRequest
	for n := r.count(); n > 0 && !r.failed(); n-- {
		record := moveRequest{Nonce: r.u32(), VIP: r.u32(), To: r.u32()}
		msg.addRecord(record)
		if record.VIP == reservedVIPID {
			extensionRecords = append(extensionRecords, record)
		}
	}
	msg.LoadedConfig = summaryOf(extensionRecords)
	malformed := r.failed() || len(r.rest) > 0
	overLimits := len(msg.MACAddresses) > maxMACAddresses || len(msg.Entries) > MaxVIPs
	if malformed || overLimits {
		return nil, fmt.Errorf("%w: the length of %d bytes is wrong for version %d", errInvalidMessage, len(encoded), version)
	}
	return msg, nil
}

func (r *reader) entry(successors []uint32) entry {
	e := entry{ID: r.u32()}
	bits := r.byte()
	e.Claim = claimState(bits & entryClaimMask)
	e.CanServe = bits&entryCanServe != 0
	e.Manual = bits&entryManual != 0
	if number := int(bits >> entrySuccessorShift); number > len(successors) {
		r.fault = true
	} else if number > 0 {
		e.OfferedTo = successors[number-1]
	}
	e.Priority = r.byte()
	e.Term = uint32(r.uvarint(math.MaxUint32))
	return e
}

// The receiver may be nil.
func (msg *message) entryFor(id uint32) *entry {
	if msg == nil {
		return nil
	}
	for i := range msg.Entries {
		if msg.Entries[i].ID == id {
			return &msg.Entries[i]
		}
	}
	return nil
}
