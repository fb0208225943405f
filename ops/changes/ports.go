package changes

import (
	"fmt"
	"slices"
	"time"

	"headgate/gateway/model"
	"headgate/ops/diff"
)

// The bounds of an entry about ports. A line may list source ranges.
const maxPorts, maxPortLines, maxPortLine = 50, 50, 200

// Ports records how the TCP and UDP ports differ from those of the last call. They are not a part of the pushed state.
func (h *History) Ports(now time.Time, streams []*model.Stream) {
	h.mu.Lock()
	defer h.mu.Unlock()
	before := h.streams
	known := h.streamsKnown
	h.streams = streams
	h.streamsKnown = true
	if !known || slices.Equal(before, streams) {
		return
	}
	changed := diff.PortChanges(without(before, streams), without(streams, before))
	if len(changed) == 0 {
		return
	}
	h.lastID++
	e := Entry{ID: h.lastID, Time: now, Objects: len(changed), Pushes: slices.Clone(changed[:min(len(changed), maxPorts)])}
	for n := range e.Pushes {
		c := &e.Pushes[n]
		if more := len(c.Details) - maxPortLines; more > 0 {
			c.Details = append(slices.Clone(c.Details[:maxPortLines]), fmt.Sprintf("and %d more", more))
		}
		for i, line := range c.Details {
			if len(line) > maxPortLine {
				c.Details[i] = line[:maxPortLine] + "…"
			}
		}
	}
	h.others.add(&record{Entry: e})
	h.announce(e)
}

// without compares pointers: a stream keeps its own while it does not change.
func without(streams, others []*model.Stream) []*model.Stream {
	drop := make(map[*model.Stream]bool, len(others))
	for _, s := range others {
		drop[s] = true
	}
	return slices.DeleteFunc(slices.Clone(streams), func(s *model.Stream) bool { return drop[s] })
}
