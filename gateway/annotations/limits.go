package annotations

import "time"

const (
	maxRequestsPerPeer = 1_000_000
	maxServiceRequests = 10_000_000
	maxQueueLength     = 100_000
	minQueueTimeout    = 10 * time.Millisecond
	maxQueueTimeout    = 10 * time.Minute
	maxSlowStart       = time.Hour
)

func limitFamily() []Annotation {
	return []Annotation{{
		Name: "max-requests-per-peer",
		Doc: "The maximum number of concurrent requests from each edge host to one endpoint. An endpoint at the limit is skipped. If all " +
			"endpoints are at the limit, requests wait (see queue) or get 503. The value also limits the idle keepalive connections to the " +
			"endpoint.",
		Values:  NumberValues(1, maxRequestsPerPeer),
		Default: "no limit",
		Example: "100",
		Risk:    Low,
		Scope:   Service,
		Parse: Number(1, maxRequestsPerPeer, func(v *Values, n int) {
			v.balancing().Limits.PeerRequests = uint32(n)
		}),
	}, {
		Name: "queue",
		Doc: "The maximum number of requests that may wait on each edge host while all endpoints are at max-requests-per-peer. They are " +
			"served in order of arrival, unless fair-queue is set.",
		Values:  NumberValues(0, maxQueueLength),
		Default: "0: 503 at once",
		Example: "200",
		Risk:    Low,
		Scope:   Service,
		Parse: Number(0, maxQueueLength, func(v *Values, n int) {
			v.balancing().Limits.Queue = uint32(n)
		}),
		NoEffectReason: func(v *Values) string {
			if v.Balancing.Limits.PeerRequests == 0 {
				return "there is no headgate.io/max-requests-per-peer to wait for; write it, or remove this one"
			}
			return ""
		},
	}, {
		Name:    "queue-timeout",
		Doc:     "Longest time that a request waits in the queue before it gets 503.",
		Values:  TimeValues(minQueueTimeout, maxQueueTimeout),
		Default: "1s",
		Example: "500ms",
		Risk:    Low,
		Scope:   Service,
		Parse:   Seconds(minQueueTimeout, maxQueueTimeout, func(v *Values, d time.Duration) { v.balancing().Limits.QueueTimeout = d }),

		NoEffectReason: withoutQueue,
	}, {
		Name: "fair-queue",
		Doc: "Lets the clients in the queue take turns. A client is its consumer if it has authenticated, and otherwise its address or " +
			"IPv6 /64. One client can still fill the length of queue, so several together may fill up to twice that.",
		Values:  BooleanValues,
		Default: "false",
		Example: "true",
		Risk:    Low,
		Scope:   Service,
		Parse:   Boolean(func(v *Values, on bool) { v.balancing().Limits.FairQueue = on }),

		NoEffectReason: withoutQueue,
	}, {
		Name: "cancel-abandoned",
		Doc: "On a Service with a concurrency limit, closes the connection to the pod as soon as the client leaves, and frees the request's " +
			"place. Set it only if the pods then stop their work, or they get more requests than the limit.",
		Values:  BooleanValues,
		Default: "false",
		Example: "true",
		Risk:    Low,
		Scope:   Service,
		Parse:   Boolean(func(v *Values, on bool) { v.balancing().Limits.CancelAbandoned = on }),
		NoEffectReason: func(v *Values) string {
			if v.Balancing.Limits.PeerRequests == 0 && v.Balancing.Limits.Requests == 0 {
				return "without headgate.io/max-requests-per-peer or headgate.io/max-requests, abandoned requests are always cancelled; remove it"
			}
			return ""
		},
	}, {
		Name: "max-requests",
		Doc: "The maximum number of concurrent requests from each edge host to the whole Service (a circuit breaker). Further requests get " +
			"503.",
		Values:  NumberValues(1, maxServiceRequests),
		Default: "no limit",
		Example: "1000",
		Risk:    Low,
		Scope:   Service,
		Parse: Number(1, maxServiceRequests, func(v *Values, n int) {
			v.balancing().Limits.Requests = uint32(n)
		}),
	}, {
		Name:    "slow-start",
		Doc:     "The time over which a new or recovered endpoint ramps up to its full share of requests.",
		Values:  TimeValues(0, maxSlowStart),
		Default: "0: at once",
		Example: "30s",
		Risk:    Low,
		Scope:   Service,
		Parse:   Seconds(0, maxSlowStart, func(v *Values, d time.Duration) { v.balancing().SlowStart = d }),
	}}
}

func withoutQueue(v *Values) string {
	if v.Balancing.Limits.PeerRequests == 0 || v.Balancing.Limits.Queue == 0 {
		return "there is no queue; write headgate.io/max-requests-per-peer and headgate.io/queue, or remove this one"
	}
	return ""
}
