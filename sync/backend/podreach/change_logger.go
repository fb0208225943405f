package podreach

import (
	"log/slog"

	"headgate/gateway/reach"
)

// changeLogger logs when this host gains or loses its network path to the pods of a node. A reach.Way is the kind of such a path, for
// example a direct route or a tunnel.
type changeLogger struct {
	log          *slog.Logger
	frozen       bool // most nodes were unreachable at the last call of logFreeze
	previousWays map[nodeFamily]reach.Way
}

type nodeFamily struct{ node, family string }

// logFreeze logs the start and the end of a freeze. why is the reason for the freeze, or "" if there is none.
//
// The planner (reach.Planner), which chooses the way to each node, freezes if most nodes become unreachable at once. The fault is then
// probably this host's, so the planner keeps the endpoints of those nodes in use. The host is also "graded down": it reports worse health,
// so that a healthier host can take over its traffic.
func (l *changeLogger) logFreeze(why string) {
	switch {
	case why != "" && !l.frozen:
		l.log.Warn("most nodes are lost at once: their endpoints are kept, and this host is graded down", "why", why)
	case why == "" && l.frozen:
		l.log.Info("most nodes answer again")
	}
	l.frozen = why != ""
}

// logWayChanges logs each node and address family whose way has changed since the last call. EachWay may report the same node and family
// several times, once for each group of pods that is routed separately. The node counts as unreachable if any of these entries is down.
func (l *changeLogger) logWayChanges(p *reach.Planner) {
	currentWays := make(map[nodeFamily]reach.Way, len(l.previousWays))
	p.EachWay(func(node, family string, way reach.Way, state reach.State) {
		key := nodeFamily{node, family}
		switch {
		case state == reach.Down:
			currentWays[key] = reach.WayNone
		case currentWays[key] != "": // an earlier entry has already decided
		case state == reach.Up:
			currentWays[key] = way
		default: // not known yet, so keep the previous way
			currentWays[key] = l.previousWays[key]
		}
	})
	for key, way := range currentWays {
		switch way {
		case l.previousWays[key]: // unchanged
		case reach.WayNone:
			l.log.Warn("pods of a node are not reached: see headgate reach", "node", key.node, "family", key.family)
		default:
			l.log.Info("pods of a node are reached", "node", key.node, "family", key.family, "way", way)
		}
	}
	l.previousWays = currentWays
}
