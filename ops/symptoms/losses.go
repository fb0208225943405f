package symptoms

import (
	"fmt"
	"slices"
	"time"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/internal/health"
)

const (
	// lossWindow is the time within which a decline counts as sudden.
	lossWindow = 5 * time.Minute
	// lossShownFor is how long a partial loss, after which some routes or endpoints remain, is reported. After that time, the lower count is
	// probably intended. The report of a total loss, after which none remain, does not expire.
	lossShownFor = 30 * time.Minute
	// A loss is reported only if at least this many routes or endpoints vanish. That prevents reports about the everyday changes of a small
	// site, such as scaling from three pods to one.
	minPartialLoss = 10
	minTotalLoss   = 2
)

// Inventory counts what a host serves at one time.
type Inventory struct {
	Routes, Upstreams, Endpoints int
	Nodes, ReadyNodes            int
	// A full conntrack table fails the probes of the pods, so that their endpoints seem to vanish.
	ConntrackIsFull bool
}

// InventoryOf counts the routes, upstreams and endpoints of a routing model, and the cluster's nodes.
func InventoryOf(m *model.Model, nodes []*snapshot.Node) Inventory {
	inventory := Inventory{Upstreams: m.Upstreams.Len(), Nodes: len(nodes)}
	for _, host := range m.Hosts {
		inventory.Routes += len(host.Routes)
	}
	for upstream := range m.Upstreams.All() {
		inventory.Endpoints += len(upstream.Peers)
	}
	for _, node := range nodes {
		if node.Ready {
			inventory.ReadyNodes++
		}
	}
	return inventory
}

// LossDetector reports a health condition when most routes or endpoints suddenly vanish. It only reports deletions that have been
// applied; holding back a suspicious deletion is the job of a separate component, the loss guard. The zero value is ready to use. It
// is not safe for concurrent use.
type LossDetector struct {
	routes, endpoints declineTracker
}

// Observe records what the host serves now, and returns the resulting conditions. Call it about once a second.
func (l *LossDetector) Observe(now time.Time, served Inventory) (list health.List) {
	l.routes.observe(now, served.Routes)
	l.endpoints.observe(now, served.Endpoints)
	nodesNote := ""
	if served.Nodes > 0 && served.ReadyNodes == 0 {
		nodesNote = ", and no node is Ready"
	} else if served.ReadyNodes < served.Nodes {
		nodesNote = fmt.Sprintf(", and %d of %d nodes are Ready", served.ReadyNodes, served.Nodes)
	}
	const format = "most %s vanished at %s: %d of %d are left%s; %s"
	const acceptAdvice = "if that is intended, run `headgate accept`"
	if l.routes.hasActiveLoss() {
		lostAt := l.routes.lostAt.UTC().Format(time.RFC3339)
		list.Add(health.MostRoutesLost, format, "routes", lostAt, served.Routes, l.routes.countBeforeLoss, "", acceptAdvice)
	}
	switch {
	case served.Routes > 0 && served.Upstreams > 0 && served.Endpoints == 0:
		list.Add(health.NoEndpoints, "no route has an endpoint%s", nodesNote)
	case l.endpoints.hasActiveLoss() && !l.routes.hasActiveLoss(): // A loss of routes already explains the missing endpoints.
		lostAt := l.endpoints.lostAt.UTC().Format(time.RFC3339)
		advice := acceptAdvice
		if served.ConntrackIsFull {
			advice = "the conntrack table is full, so the probes of the pods may fail: fix that first"
		}
		list.Add(health.MostEndpointsLost, format, "endpoints", lostAt, served.Endpoints, l.endpoints.countBeforeLoss, nodesNote, advice)
	}
	return list
}

// Accept implements `headgate accept`: it forgets all earlier counts, so that the next observation becomes the baseline. It returns
// whether a loss was being reported.
func (l *LossDetector) Accept() bool {
	hadLoss := l.routes.hasActiveLoss() || l.endpoints.hasActiveLoss()
	*l = LossDetector{}
	return hadLoss
}

// ReportedLosses is the state of a LossDetector that survives a restart of the daemon.
type ReportedLosses struct {
	RoutesBefore    int       `json:"routesBefore"`
	RoutesLostAt    time.Time `json:"routesLostAt"`
	EndpointsBefore int       `json:"endpointsBefore"`
	EndpointsLostAt time.Time `json:"endpointsLostAt"`
}

func (l *LossDetector) Reported() ReportedLosses {
	return ReportedLosses{
		RoutesBefore: l.routes.countBeforeLoss, RoutesLostAt: l.routes.lostAt,
		EndpointsBefore: l.endpoints.countBeforeLoss, EndpointsLostAt: l.endpoints.lostAt,
	}
}

// Restore loads the losses that were reported before a restart. The next call of Observe clears any loss that no longer applies.
func (l *LossDetector) Restore(r ReportedLosses) {
	l.routes = declineTracker{countBeforeLoss: r.RoutesBefore, lostAt: r.RoutesLostAt}
	l.endpoints = declineTracker{countBeforeLoss: r.EndpointsBefore, lostAt: r.EndpointsLostAt}
}

type declineTracker struct {
	// peaks gives the highest count of the last lossWindow. It holds each sample of that time that is greater than all later samples, so
	// peaks[0] is the maximum.
	peaks []sample
	// countBeforeLoss is the count before the loss that is being reported, or 0 if there is none.
	countBeforeLoss int
	lostAt          time.Time
}

type sample struct {
	at    time.Time
	count int
}

func (d *declineTracker) hasActiveLoss() bool { return d.countBeforeLoss > 0 }

func (d *declineTracker) observe(now time.Time, count int) {
	d.peaks = slices.DeleteFunc(d.peaks, func(s sample) bool { return s.count <= count || now.Sub(s.at) > lossWindow })
	d.peaks = append(d.peaks, sample{now, count})
	hasRecovered := !isSignificantDrop(d.countBeforeLoss, count)
	partialLossExpired := count > 0 && now.Sub(d.lostAt) > lossShownFor
	if hasRecovered || partialLossExpired {
		d.countBeforeLoss = 0
	}
	if peak := d.peaks[0].count; !d.hasActiveLoss() && isSignificantDrop(peak, count) {
		d.countBeforeLoss = peak
		d.lostAt = now
	}
}

func isSignificantDrop(before, current int) bool {
	if current == 0 {
		return before >= minTotalLoss
	}
	return 2*current < before && before-current >= minPartialLoss
}
