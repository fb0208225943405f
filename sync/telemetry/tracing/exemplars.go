package tracing

import (
	"encoding/hex"
	"net/http"
	"sync"
	"time"

	"headgate/sync/telemetry/traffic"
)

// generation is the number of exemplars at which the current map becomes the previous map, and the previous map is discarded. Two full
// maps take about 8 MiB.
const generation = 16384

// Exemplar links a bucket of the request duration histogram to the trace of one request in that bucket. Only requests whose spans were
// exported successfully become exemplars.
type Exemplar struct {
	TraceID string
	Seconds float64
	Time    time.Time
}

type bucketKey struct {
	route  traffic.RouteKey
	bucket int
}

// Exemplars holds the newest Exemplar for each route and histogram bucket.
type Exemplars struct {
	lock       sync.Mutex
	young, old map[bucketKey]Exemplar
}

func (x *Exemplars) remember(records []*record) {
	x.lock.Lock()
	defer x.lock.Unlock()
	for _, r := range records {
		if r.Status == http.StatusSwitchingProtocols { // upgraded connections, such as WebSockets, are not in the histogram
			continue
		}
		if x.young == nil || len(x.young) >= generation {
			x.young, x.old = map[bucketKey]Exemplar{}, x.young
		}
		key := bucketKey{traffic.ParseLabel(r.Counted), traffic.Bucket(r.Seconds)}
		x.young[key] = Exemplar{hex.EncodeToString(r.trace), max(0, r.Seconds), r.at(r.Micros)}
	}
}

// Exemplar returns the exemplar of a route for the histogram bucket with the given index.
func (x *Exemplars) Exemplar(route traffic.RouteKey, bucket int) (Exemplar, bool) {
	x.lock.Lock()
	defer x.lock.Unlock()
	e, found := x.young[bucketKey{route, bucket}]
	if !found {
		e, found = x.old[bucketKey{route, bucket}]
	}
	return e, found
}
