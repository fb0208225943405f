package replication

import (
	"cmp"
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"time"
)

// recordKind is the type of a record. Records are the updates that the proxies of a group exchange.
// The kinds and the binary format must match lua/headgate/group/records.lua.
type kind byte

const (
	start     kind = iota // the local proxy has started with empty state; not sent to other hosts
	rate                  // usage of a rate limit bucket
	quota                 // one host's count for a quota
	ticketKey             // a key for TLS session tickets
	login                 // the state of a login session
	binding               // the pod to which session affinity binds a client
	kinds

	// The header is little-endian: kind (1 byte), key length (1), text length (2), a (4) and b (4). The key and the text follow it.
	headBytes = 12
	// maxPending limits the queue of each kind to this many records, or about 4 MiB.
	maxPending = 20_000
)

// record is one update. The meaning of its fields depends on the kind:
//
//	kind    text                 a                          b
//	rate    owning namespace     usage, in microseconds     depth of the bucket, in milliseconds
//	quota   name of quota file   count                      end of the period, in Unix seconds
//	others  value                TTL, in seconds            unused
type record struct {
	kind      kind
	key, text string
	a, b      uint32
}

func (r *record) size() int { return headBytes + len(r.key) + len(r.text) }

func (r *record) appendTo(b []byte) []byte {
	b = binary.LittleEndian.AppendUint16(append(b, byte(r.kind), byte(len(r.key))), uint16(len(r.text)))
	b = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(b, r.a), r.b)
	return append(append(b, r.key...), r.text...)
}

// parseRecords decodes a sequence of records. It stops at a truncated record.
func parse(b []byte) (records []record) {
	for len(b) >= headBytes {
		text := headBytes + int(b[1])
		end := text + int(binary.LittleEndian.Uint16(b[2:]))
		if end > len(b) {
			break
		}
		records = append(records, record{
			kind(b[0]), string(b[headBytes:text]), string(b[text:end]), binary.LittleEndian.Uint32(b[4:]), binary.LittleEndian.Uint32(b[8:]),
		})
		b = b[end:]
	}
	return records
}

// queuedRecord is the result of merging all unsent records with the same kind and key.
type waiting struct {
	record
	since time.Time
	// urgency determines the sending order. For a rate, it is proportional to the used fraction of the bucket.
	// For other kinds, it grows with each merged record, and with each message that had no room for the record.
	urgency float64
}

// sendQueue holds the unsent records, by kind and key.
type pending [kinds]map[string]*waiting

// add queues a record, or returns false if the queue is full. If the key is already queued, rates are summed, the higher quota count
// wins, and other kinds are replaced.
func (p *pending) add(r record, now time.Time) bool {
	if r.kind >= kinds {
		return true // ignore an unknown kind, which comes from a newer proxy
	}
	w := p[r.kind][r.key]
	switch {
	case w == nil && len(p[r.kind]) >= maxPending:
		return false
	case w == nil:
		w = &waiting{since: now}
		if p[r.kind] == nil {
			p[r.kind] = map[string]*waiting{}
		}
		p[r.kind][r.key] = w
	case r.kind == rate:
		r.a = uint32(min(uint64(r.a)+uint64(w.a), math.MaxUint32))
	case r.kind == quota:
		r.a = max(r.a, w.a)
	}
	w.record = r
	w.urgency = w.urgency + 1
	if r.kind == rate {
		w.urgency = float64(r.a) / float64(max(1, r.b))
	}
	return true
}

func (p *pending) empty() bool {
	return !slices.ContainsFunc(p[:], func(m map[string]*waiting) bool { return len(m) > 0 })
}

// takeMessage removes the most urgent records from the queue, and encodes them in at most maxBytes. Each kind in turn may use an equal
// share of the remaining space.
//
// It first drops the rate records that have waited longer than the depth of their bucket, because that usage has already expired.
func (p *pending) next(room int, now time.Time) (message []byte, dropped int) {
	dropped = len(p[rate])
	maps.DeleteFunc(p[rate], func(_ string, w *waiting) bool { return now.Sub(w.since) > time.Duration(w.b)*time.Millisecond })
	dropped -= len(p[rate])
	order := slices.DeleteFunc([]kind{ticketKey, login, binding, quota, rate}, func(k kind) bool { return len(p[k]) == 0 })
	for i, k := range order {
		share := len(message) + (room-len(message))/(len(order)-i)
		list := slices.SortedFunc(maps.Values(p[k]), func(a, b *waiting) int {
			return cmp.Or(cmp.Compare(b.urgency, a.urgency), cmp.Compare(a.text, b.text))
		})
		file := ""
		for _, w := range list {
			r := w.record
			if k == quota && r.text == file {
				r.text = "" // an empty name means the same quota file as in the previous record
			}
			if len(message) < share && len(message)+r.size() <= room {
				message = r.appendTo(message)
				file = w.text
				delete(p[k], w.key)
			} else if k != rate {
				w.urgency++
			}
		}
		if len(p[k]) == 0 {
			p[k] = nil // free the memory, because a Go map never shrinks
		}
	}
	return message, dropped
}
