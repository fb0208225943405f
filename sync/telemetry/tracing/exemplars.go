package tracing

import (
	"encoding/hex"
	"net/http"
	"sync"
	"time"

	"headgate/sync/telemetry/traffic"
)

// generation is how many exemplars are collected before older ones are forgotten. Two generations take about 8 MiB.
const generation = 16384

// Exemplar is a request whose spans have arrived at the receiver.
type Exemplar struct {
	TraceID string
	Seconds float64
	Time    time.Time
}

type bucketKey struct {
	route  traffic.RouteKey
	bucket int
}

// Exemplars holds the newest one for each route and bucket of the request durations.
type Exemplars struct {
	lock       sync.Mutex
	young, old map[bucketKey]Exemplar
}

func (x *Exemplars) remember(records []*record) {
	x.lock.Lock()
	defer x.lock.Unlock()
	for _, r := range records {
		if r.Status == http.StatusSwitchingProtocols { // tunnels are in no histogram
			continue
		}
		if x.young == nil || len(x.young) >= generation {
			x.young, x.old = map[bucketKey]Exemplar{}, x.young
		}
		key := bucketKey{traffic.ParseLabel(r.Counted), traffic.Bucket(r.Seconds)}
		x.young[key] = Exemplar{hex.EncodeToString(r.trace), max(0, r.Seconds), r.at(r.Micros)}
	}
}

// Exemplar returns that of a bucket, by its index.
func (x *Exemplars) Exemplar(route traffic.RouteKey, bucket int) (Exemplar, bool) {
	x.lock.Lock()
	defer x.lock.Unlock()
	e, found := x.young[bucketKey{route, bucket}]
	if !found {
		e, found = x.old[bucketKey{route, bucket}]
	}
	return e, found
}
