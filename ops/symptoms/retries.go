package symptoms

import (
	"maps"
	"net/netip"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"

	"headgate/gateway/snapshot"
	"headgate/internal/health"
	"headgate/internal/sorted"
	"headgate/sync/status/kubestatus"
	"headgate/sync/telemetry/traffic"
)

const (
	// MinRetriedServices is the fewest Services with many retries that point to a common cause. They must also make up minRetriedShare of
	// the Services in use. That share is low, because a Service with a single pod is rarely retried.
	MinRetriedServices = 3
	minRetriedShare    = 0.25
	// A Service is in use from minServiceRequests in the traffic window.
	minServiceRequests = 10
	minRetries         = 3
	minRetryShare      = 0.05
	// Packet loss causes a retry only on a new connection, and a busy Service opens few. A healthy network has almost no connect timeouts,
	// so a far lower share of them counts.
	minConnectTimeoutShare = 0.001
	// retryGracePeriod outlasts the traffic window, so that one burst, as when a node is drained, is not reported.
	retryGracePeriod = time.Minute
	// departureMemory outlasts the traffic window, which holds the retries that a pod has caused before it left its Service.
	departureMemory = 45 * time.Second
)

// RetryDetector reports a host that keeps retrying the requests of many Services, as it does if its link to the pods loses packets.
// The zero value is ready to use.
type RetryDetector struct {
	since      time.Time // zero while retries are not widespread
	endpoints  sorted.List[*snapshot.EndpointSlice]
	departures map[string]time.Time // when each Service last lost a ready pod, by "namespace/name"
}

// ObserveEndpoints takes the EndpointSlices of each new build. A pod that stops before it leaves its Service causes retries on a healthy
// network, so Observe leaves out the Services that are rolling.
func (d *RetryDetector) ObserveEndpoints(now time.Time, endpoints sorted.List[*snapshot.EndpointSlice]) {
	if d.departures == nil {
		d.departures = map[string]time.Time{}
	}
	for old, next := range d.endpoints.Changes(endpoints) {
		if old != nil && !readyAddresses(next).IsSuperset(readyAddresses(old)) {
			d.departures[old.Service.String()] = now
		}
	}
	d.endpoints = endpoints
}

// The slice is nil if it has been deleted.
func readyAddresses(slice *snapshot.EndpointSlice) sets.Set[netip.Addr] {
	ready := sets.New[netip.Addr]()
	if slice != nil {
		for _, e := range slice.Endpoints {
			if e.Ready {
				ready.Insert(e.Addresses...)
			}
		}
	}
	return ready
}

// Observe takes the counts of the current traffic window.
func (d *RetryDetector) Observe(now time.Time, services map[string]traffic.ServiceRetries) health.List {
	var inUse, retried int
	var sum traffic.ServiceRetries
	maps.DeleteFunc(d.departures, func(_ string, at time.Time) bool { return now.Sub(at) > departureMemory })
	for name, s := range services {
		if _, isRolling := d.departures[name]; isRolling || s.Requests < minServiceRequests {
			continue
		}
		inUse++
		if hasManyRetries(s) {
			retried++
			sum.Requests += s.Requests
			sum.Retries += s.Retries
		}
	}
	if retried < MinRetriedServices || float64(retried) < minRetriedShare*float64(inUse) {
		d.since = time.Time{}
		return nil
	}
	if d.since.IsZero() {
		d.since = now
	}
	if now.Sub(d.since) < retryGracePeriod {
		return nil
	}
	return health.List{health.New(health.ManyRetries,
		"%d of %d Services in use need %.3g retries per 100 requests, so this host may lose packets to the pods; "+
			"if another host is healthy, drain this one and compare", retried, inUse, 100*float64(sum.Retries)/float64(sum.Requests))}
}

func hasManyRetries(s traffic.ServiceRetries) bool {
	reaches := func(count uint64, share float64) bool {
		return count >= minRetries && float64(count) >= share*float64(s.Requests)
	}
	return reaches(s.Retries, minRetryShare) || reaches(s.ConnectTimeouts, minConnectTimeoutShare)
}

// IsWidespread reports whether the last observation found many retries, even within the grace period.
func (d *RetryDetector) IsWidespread() bool { return !d.since.IsZero() }

// DoubtFailingPods adds to Events about failing pods that the pods may be healthy. The Events stay, because the pods may also be broken.
func DoubtFailingPods(events []kubestatus.TrafficEvent) {
	for i := range events {
		events[i].Message = "The edge host retries the requests of many Services, so the network may be at fault. " + events[i].Message
	}
}
