package podreach

import (
	"log/slog"

	"headgate/gateway/reach"
)

// journal logs what has changed from one plan to the next.
type journal struct {
	log    *slog.Logger
	frozen bool
	last   map[subject]reach.Way
}

type subject struct{ node, family string }

func (j *journal) freeze(why string) {
	switch {
	case why != "" && !j.frozen:
		j.log.Warn("most nodes are lost at once: their endpoints are kept, and this host is graded down", "why", why)
	case why == "" && j.frozen:
		j.log.Info("most nodes answer again")
	}
	j.frozen = why != ""
}

func (j *journal) ways(p *reach.Planner) {
	next := make(map[subject]reach.Way, len(j.last))
	p.EachWay(func(node, family string, way reach.Way, state reach.State) {
		s := subject{node, family}
		switch {
		case state == reach.Down:
			next[s] = reach.WayNone
		case next[s] != "":
		case state == reach.Up:
			next[s] = way
		default:
			next[s] = j.last[s]
		}
	})
	for s, way := range next {
		switch way { // all others are ways that work
		case j.last[s]:
		case reach.WayNone:
			j.log.Warn("pods of a node are not reached: see headgate reach", "node", s.node, "family", s.family)
		default:
			j.log.Info("pods of a node are reached", "node", s.node, "family", s.family, "way", way)
		}
	}
	j.last = next
}
