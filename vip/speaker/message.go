package speaker

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"net"
	"slices"
	"time"

	"headgate/vip/election"
	"headgate/vip/grade"
	"headgate/vip/served"
)

// These limits keep a message within MaxMessageBytes for any terms; a test checks that.
const (
	// MaxMessageBytes is the longest state that is published; it fits into one heartbeat below any usual MTU.
	MaxMessageBytes = 1000
	// MaxVIPs is how many VIPs are elected one by one. Each may have many addresses that move together.
	MaxVIPs = 64
	// MaxHosts is the size of the largest supported group.
	MaxHosts = 16
	// maxSuccessors is how many hosts can be named as successors in one message. An entry has four bits for their number.
	maxSuccessors = MaxHosts - 1
	// maxHardware is how many of its hardware addresses a host reports. Others use them to attribute conflicts.
	maxHardware = 8
	// maxRequests is how many moves can be asked for at the same time.
	maxRequests = 4
)

// version is the first byte of a message. A host of another version is not understood, and reported.
const version = 1

// claimState is a host's claim to one VIP.
type claimState uint8

const (
	claimNone     claimState = iota // it does not own the VIP
	claimAdopting                   // it has just started, and its kernel still holds the address
	claimProbing                    // it asks whether somebody answers for the VIP, and takes it if not; in the mode ByAll, it is joining
	claimActive                     // it owns the VIP
)

// entry is what one host reports about one VIP.
type entry struct {
	ID       uint32 // vipID of the VIP's name
	Claim    claimState
	Able     bool   // link up, not released by the administrator, the kernel takes the address
	Priority uint8  // 1–254
	Term     uint32 // of the claim if active, else the highest that the host has heard of
	// Offered is the hostID of the successor that the owner asks to take over, or 0. A host that names itself without owning the VIP is
	// draining its old connections.
	Offered uint32
	Manual  bool // the administrator asked for it: the successor keeps the VIP against a better candidate

	independent bool // not sent: see markIndependent
}

// claiming reports that the host is about to take the VIP, if nothing speaks against it.
func (e *entry) claiming() bool { return e.Claim == claimProbing || e.Claim == claimAdopting }

// request asks the owner of a VIP to give it to a host.
type request struct {
	Nonce, VIP, To uint32
}

// message is the state of one host, published as a whole whenever it changes.
type message struct {
	Boot     uint64 // random, for one run of the speaker
	Sequence uint64 // rises with each message of a boot
	Ready    bool   // the proxy serves a complete revision
	Draining bool
	Leaving  bool // the speaker stops
	Lasting  bool // the host's addresses have the lifetime Timing.Lasting
	Ring     bool // its release supports the forwarding ring (see Next)
	Sharing  bool // it is in the ring, and forwards packets of other hosts' connections
	Hardware []net.HardwareAddr
	Entries  []entry
	Requests []request

	// Graded is false for release 0.3 and older, which send none of the following fields.
	Graded    bool
	Level     int    // of the host's grade
	Facts     uint32 // see grade.Assessment.Bits
	HoldsBack bool   // the host does not want VIPs from an equally healthy one yet
	Impeded   bool   // the entries with the lowest priority are of VIPs that the host cannot serve in full

	// Serves is the zero value for release 0.4 and older.
	Serves served.Summary
}

// Older releases reject a message with additional bytes, but ignore a request for a VIP that they do not know. So the grade is sent as
// a request for the VIP gradeRecord. Its Nonce holds the level and two flags, and its To holds the facts.
const (
	gradeRecord    = 0
	gradeLevel     = 0xff
	gradeHoldsBack = 1 << 8
	gradeImpeded   = 1 << 9
)

// records returns the requests as they are sent.
func (m *message) records() []request {
	if !m.Graded {
		return m.Requests
	}
	r := request{Nonce: uint32(m.Level), VIP: gradeRecord, To: m.Facts} //nolint:gosec // a level is 0 to 3
	if m.HoldsBack {
		r.Nonce |= gradeHoldsBack
	}
	if m.Impeded {
		r.Nonce |= gradeImpeded
	}
	return slices.Concat(m.Requests, summaryRecords(m.Serves), []request{r})
}

// summaryRecords encodes a summary as further requests for the VIP gradeRecord. They precede the grade, because release 0.4 takes the
// last such request for the grade. A later release may add records between the two.
func summaryRecords(s served.Summary) []request {
	if s == (served.Summary{}) {
		return nil
	}
	return []request{
		{Nonce: s.Scope, To: s.Digest},
		{Nonce: uint32(s.AsOf >> 32), To: uint32(s.AsOf)},
		{Nonce: s.Cluster, To: s.Routes},
		{Nonce: s.Unread, To: uint32(s.Flags)},
		{Nonce: uint32(s.Shift >> 32), To: uint32(s.Shift)},
		{Nonce: s.Shares},
	}
}

// summaryOf is the inverse of summaryRecords. It gets all requests for the VIP gradeRecord.
func summaryOf(r []request) served.Summary {
	const withGrade = 7
	if len(r) < withGrade {
		return served.Summary{}
	}
	return served.Summary{
		Scope: r[0].Nonce, Digest: r[0].To,
		AsOf:    time.Duration(r[1].Nonce)<<32 | time.Duration(r[1].To),
		Cluster: r[2].Nonce, Routes: r[2].To,
		Unread: r[3].Nonce, Flags: served.Flags(r[3].To),
		Shift:  uint64(r[4].Nonce)<<32 | uint64(r[4].To),
		Shares: r[5].Nonce,
	}
}

// addRecord is the inverse of records.
func (m *message) addRecord(r request) {
	if r.VIP != gradeRecord {
		m.Requests = append(m.Requests, r)
		return
	}
	m.Graded = true
	m.Level = int(r.Nonce & gradeLevel)
	m.Facts = r.To
	m.HoldsBack = r.Nonce&gradeHoldsBack != 0
	m.Impeded = r.Nonce&gradeImpeded != 0
}

// assessment is the grade that the host has sent, without the state of its proxy. It is empty for an older release.
func (m *message) assessment() grade.Assessment {
	if m == nil || !m.Graded {
		return grade.Assessment{}
	}
	return grade.FromBits(m.Level, m.Facts)
}

// The bits of a message and of an entry.
const (
	flagReady = 1 << iota
	flagDraining
	flagLeaving
	flagLasting
	flagRing
	flagSharing
)

const (
	entryClaim     = 0b11
	entryAble      = 1 << 2
	entryManual    = 1 << 3
	entrySuccessor = 4 // shift: number of the successor, 0 is nobody
)

// vipID is how a VIP is named on the wire; two names of one configuration never share an ID (New refuses them).
func vipID(name string) uint32 { return max(gradeRecord+1, hash32("vip\x00"+name)) }

// id differs by mode, so that a host that would answer ARP for the VIP never takes a host that announces it by BGP for its owner.
func (v VIP) id() uint32 {
	if v.Mode.BGP() {
		return vipID(v.Name + "\x00" + string(v.Mode))
	}
	return vipID(v.Name)
}

// hostID is how a host is named on the wire; never 0.
func hostID(h election.Host) uint32 { return max(1, hash32("host\x00"+string(h))) }

func hash32(text string) uint32 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(text)) // documented never to fail
	return h.Sum32()
}

// encode writes the message: version, flags, boot, sequence, hardware addresses, successors, entries, requests. Numbers
// are big-endian or, where most of them are small, unsigned varints.
func (m *message) encode() []byte {
	b := append(make([]byte, 0, 256), version, m.flags())
	b = binary.BigEndian.AppendUint64(b, m.Boot)
	b = binary.AppendUvarint(b, m.Sequence)
	hardware := m.Hardware[:min(len(m.Hardware), maxHardware)]
	b = append(b, byte(len(hardware)))
	for _, a := range hardware {
		var fixed [6]byte
		copy(fixed[:], a)
		b = append(b, fixed[:]...)
	}
	successors := m.successors()
	b = append(b, byte(len(successors)))
	for _, id := range successors {
		b = binary.BigEndian.AppendUint32(b, id)
	}
	b = append(b, byte(len(m.Entries)))
	for _, e := range m.Entries {
		b = e.append(b, successors)
	}
	records := m.records()
	b = append(b, byte(len(records)))
	for _, r := range records {
		for _, n := range []uint32{r.Nonce, r.VIP, r.To} {
			b = binary.BigEndian.AppendUint32(b, n)
		}
	}
	return b
}

func (m *message) flags() byte {
	var f byte
	for _, bit := range []struct {
		set  bool
		flag byte
	}{{m.Ready, flagReady}, {m.Draining, flagDraining}, {m.Leaving, flagLeaving}, {m.Lasting, flagLasting}, {m.Ring, flagRing}, {m.Sharing, flagSharing}} {
		if bit.set {
			f |= bit.flag
		}
	}
	return f
}

// successors lists the hosts that the entries name. Those beyond what a message can hold are offered nothing yet.
func (m *message) successors() []uint32 {
	var ids []uint32
	for _, e := range m.Entries {
		if e.Offered != 0 && len(ids) < maxSuccessors && !slices.Contains(ids, e.Offered) {
			ids = append(ids, e.Offered)
		}
	}
	return ids
}

func (e entry) append(b []byte, successors []uint32) []byte {
	bits := byte(e.Claim) | byte(1+slices.Index(successors, e.Offered))<<entrySuccessor //nolint:gosec // at most maxSuccessors
	if e.Able {
		bits |= entryAble
	}
	if e.Manual {
		bits |= entryManual
	}
	b = binary.BigEndian.AppendUint32(b, e.ID)
	b = append(b, bits, e.Priority)
	return binary.AppendUvarint(b, uint64(e.Term))
}

// errMessage reports that a member's state cannot be read: it is of another version, or cut short.
var errMessage = errors.New("the state of another host cannot be read")

// reader decodes a message. After the first fault it returns only zeros.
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

func (r *reader) uvarint(most uint64) uint64 {
	v, n := binary.Uvarint(r.rest)
	if n <= 0 || v > most {
		r.fault = true
		r.rest = nil
		return 0
	}
	r.rest = r.rest[n:]
	return v
}

// decode reads what encode wrote. The error is errMessage with what is wrong.
func decode(text []byte) (*message, error) {
	r := &reader{rest: text}
	if v := r.byte(); v != version {
		return nil, fmt.Errorf("%w: version %d, this host speaks %d: let all hosts run the same version of headgate", errMessage, v, version)
	}
	f := r.byte()
	m := &message{
		Ready: f&flagReady != 0, Draining: f&flagDraining != 0, Leaving: f&flagLeaving != 0, Lasting: f&flagLasting != 0,
		Ring: f&flagRing != 0, Sharing: f&flagSharing != 0,
		Boot: r.u64(), Sequence: r.uvarint(1<<63 - 1),
	}
	for range r.count() {
		m.Hardware = append(m.Hardware, bytes.Clone(r.take(6)))
	}
	var successors []uint32
	for range r.count() {
		successors = append(successors, r.u32())
	}
	for n := r.count(); n > 0 && !r.failed(); n-- {
		m.Entries = append(m.Entries, r.entry(successors))
	}
	var aboutHost []request
	for n := r.count(); n > 0 && !r.failed(); n-- {
		record := request{r.u32(), r.u32(), r.u32()}
		m.addRecord(record)
		if record.VIP == gradeRecord {
			aboutHost = append(aboutHost, record)
		}
	}
	m.Serves = summaryOf(aboutHost)
	if r.failed() || len(r.rest) > 0 || len(m.Hardware) > maxHardware || len(m.Entries) > MaxVIPs {
		return nil, fmt.Errorf("%w: %d bytes that do not fit version %d", errMessage, len(text), version)
	}
	return m, nil
}

func (r *reader) entry(successors []uint32) entry {
	e := entry{ID: r.u32()}
	bits := r.byte()
	e.Claim = claimState(bits & entryClaim)
	e.Able = bits&entryAble != 0
	e.Manual = bits&entryManual != 0
	if number := int(bits >> entrySuccessor); number > len(successors) {
		r.fault = true
	} else if number > 0 {
		e.Offered = successors[number-1]
	}
	e.Priority = r.byte()
	e.Term = uint32(r.uvarint(1<<32 - 1)) //nolint:gosec // bounded by the argument
	return e
}

// find gives the entry of a VIP; nil when the host does not have it in its configuration.
func (m *message) find(id uint32) *entry {
	if m == nil {
		return nil
	}
	for i := range m.Entries {
		if m.Entries[i].ID == id {
			return &m.Entries[i]
		}
	}
	return nil
}
