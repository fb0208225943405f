package replication

import (
	"cmp"
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"time"
)

// kind and record are those of lua/headgate/group/records.lua.
type kind byte

const (
	start kind = iota
	rate
	quota
	ticketKey
	login
	binding
	kinds

	headBytes = 12
	// maxPending bounds the records of one kind that wait for room in a message, at about 4 MiB.
	maxPending = 20_000
)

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

// parse ends at a record that is cut off.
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

// waiting is the sum of the records of one key.
type waiting struct {
	record
	since time.Time
	// urgency grows with each record, and with each message that had no room for it.
	urgency float64
}

// pending holds what is not sent yet, by kind and key.
type pending [kinds]map[string]*waiting

// add reports false if there is no room for the record.
func (p *pending) add(r record, now time.Time) bool {
	if r.kind >= kinds {
		return true // of a newer proxy
	}
	w := p[r.kind][r.key]
	switch {
	case w == nil && len(p[r.kind]) >= maxPending:
		return false
	case w == nil:
		if w = (&waiting{since: now}); p[r.kind] == nil {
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
		w.urgency = float64(r.a) / float64(max(1, r.b)) // the share of the bucket
	}
	return true
}

func (p *pending) empty() bool {
	return !slices.ContainsFunc(p[:], func(m map[string]*waiting) bool { return len(m) > 0 })
}

// next removes the most urgent records, and returns them in at most so many bytes. Each kind may use an equal part of the room that is left.
// Rates that have found no room for as long as their bucket is deep are dropped.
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
				r.text = ""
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
			p[k] = nil // a map never shrinks
		}
	}
	return message, dropped
}
