package reconcile

import "time"

// Ways finds out how pods are reached, and the Builder asks it; *podreach.Keeper does.
type Ways interface {
	Changed() <-chan struct{}
	// Waiting is true while first results of probes are outstanding.
	Waiting() bool
}

// waysTimeout is enough to probe the default route, a route of headgate's and the NodePorts one after the other.
const waysTimeout = 8 * time.Second

func (l *Loop) waysChanged() <-chan struct{} {
	if l.cfg.Ways == nil {
		return nil
	}
	return l.cfg.Ways.Changed()
}

// waitForWays holds the first pass back for the first probes: without them it would replace the working peers that the proxy has,
// such as NodePorts, by pods that do not answer.
func (l *Loop) waitForWays() bool {
	return l.cfg.Ways != nil && l.result == nil && l.cfg.Ways.Waiting() && l.holdFirstPass(waysTimeout)
}
