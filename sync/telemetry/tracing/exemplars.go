package tracing

import (
	"encoding/hex"
	"net/http"
	"sync"
	"time"

	"headgate/sync/telemetry/traffic"
)

// exemplarsPerGeneration is the number of exemplars at which the current map becomes the previous map, and the previous map is
// discarded. Two full maps take about 8 MiB.
const exemplarsPerGeneration = 16384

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
	lock              sync.Mutex
	current, previous map[bucketKey]Exemplar
}

func (exemplars *Exemplars) addExemplars(records []*record) {
	exemplars.lock.Lock()
	defer exemplars.lock.Unlock()
	for _, r := range records {
		if r.Status == http.StatusSwitchingProtocols { // upgraded connections, such as WebSockets, are not in the histogram
			continue
		}
		if exemplars.current == nil || len(exemplars.current) >= exemplarsPerGeneration {
			exemplars.current, exemplars.previous = map[bucketKey]Exemplar{}, exemplars.current
		}
		key := bucketKey{traffic.ParseLabel(r.MetricsLabel), traffic.Bucket(r.Seconds)}
		exemplars.current[key] = Exemplar{hex.EncodeToString(r.traceID), max(0, r.Seconds), r.timeAt(r.Micros)}
	}
}

// Exemplar returns the exemplar of a route for the histogram bucket with the given index.
func (exemplars *Exemplars) Exemplar(route traffic.RouteKey, bucket int) (Exemplar, bool) {
	exemplars.lock.Lock()
	defer exemplars.lock.Unlock()
	e, found := exemplars.current[bucketKey{route, bucket}]
	if !found {
		e, found = exemplars.previous[bucketKey{route, bucket}]
	}
	return e, found
}
