package companion

import (
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// routedFactor prolongs the wait for a port that a route still uses. Another host may need that port and be unable to object, because it
// has lost the API server. The Service may also just have no pods at the moment.
const routedFactor = 12

// idlePort records since when the Lease holder has seen a port that it does not need with or without the mark of UnusedAnnotation.
// Only the holder's own clock is used, so the clocks of the hosts need not agree.
type idlePort struct {
	since  time.Time
	marked bool
}

// keptPorts returns the ports of a companion and the needed ones, as the argument of desired. It removes nothing.
func keptPorts(existing *corev1.Service, needed []Port) map[Port]bool {
	ports := map[Port]bool{}
	for port := range portsOf(existing) {
		ports[port] = isMarkedUnused(existing, port)
	}
	for _, port := range needed {
		ports[port] = false
	}
	return ports
}

// retire removes unneeded ports in two steps. After one period it marks a port as unused. If no host has taken the mark off after a
// second period, it deletes the port from ports. It schedules the entry for the next step.
func (e *entry) retire(ports map[Port]bool, period time.Duration, now time.Time) {
	before := e.idle
	e.idle = map[Port]idlePort{}
	for port, marked := range ports {
		if slices.Contains(e.Needed, port) {
			continue
		}
		wait := period
		if slices.Contains(e.Routed, port) {
			wait *= routedFactor
		}
		idle, known := before[port]
		switch {
		case !known || idle.marked != marked:
			idle = idlePort{since: now, marked: marked}
		case now.Sub(idle.since) < wait:
		case marked:
			delete(ports, port)
			e.idle[port] = idle // in case the write fails
			continue
		default:
			ports[port] = true
			idle = idlePort{since: now, marked: true}
		}
		e.idle[port] = idle
		e.schedule(idle.since.Add(wait))
	}
}
