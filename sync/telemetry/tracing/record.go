// Package tracing turns the proxy's records of traced requests into OpenTelemetry spans, and exports them by OTLP/HTTP. The proxy
// decides what is traced (lua/headgate/telemetry/tracing.lua). daemon runs it.
package tracing

import (
	"encoding/hex"
	"net/netip"
	"strconv"
	"strings"
	"time"
)

// record is one request, as tracing.lua writes it.
type record struct {
	// Context is a traceparent with the IDs of the trace and of the last try. Parent is the client's, if it was continued.
	Context, Parent, State string
	Reason                 string // share, parent, error or slow
	StartMs, Micros        int64
	// Picks are the beginning and end of each call of the balancer, in microseconds from the start. Most requests that were not
	// sampled at their arrival have none.
	Picks []int64
	// Route is the label of the route. The metrics have counted Seconds under the label Counted, which may be a canary's.
	Route, Counted string
	Seconds        float64

	Name, Method, Scheme, Host, Port, Path, Protocol string
	Client, Agent, ID, Received, Sent                string
	Status                                           int

	Upstream, Pool string
	// These are nginx's lists, with one value for each try.
	Peers, Statuses, Connects, Headers, Times string
	// Mark is $headgate_peer, which ends in "-" if the balancer refused the last try.
	Mark string
	// Failure is the reason for which the request has failed, if it has.
	Failure string

	trace, lastTry, parent []byte
}

// parseRecord leaves a field empty if the proxy has left it out, or cut it as earlier versions did.
func parseRecord(line []byte) (*record, bool) {
	r := &record{}
	var numbers string
	rest := strings.ToValidUTF8(string(line), "\uFFFD") // a receiver may refuse the whole batch otherwise
	for _, field := range []*string{
		&r.Context, &r.Parent, &r.Reason, &r.Route, &r.Counted, &r.Name, &r.Upstream, &r.Pool, &r.Path, &numbers,
		// variables of nginx
		&r.Scheme, &r.Port, &r.Protocol, &r.Client, &r.Received, &r.Sent, &r.Mark, &r.Peers, &r.Statuses, &r.Connects, &r.Headers, &r.Times,
		&r.Method, &r.Host, &r.ID, &r.Agent, &r.State, &r.Failure,
	} {
		if value, after, whole := strings.Cut(rest, "\r"); whole {
			*field, rest = value, after
		}
	}
	var n []int64
	for word := range strings.FieldsSeq(numbers) {
		value, err := strconv.ParseInt(word, 10, 64)
		if err != nil {
			return nil, false
		}
		n = append(n, value)
	}
	if len(n) < 4 {
		return nil, false
	}
	r.Status, r.StartMs, r.Seconds, r.Micros, r.Picks = int(n[0]), n[1], float64(n[2])/1e9, n[3], n[4:]
	r.trace, r.lastTry = ids(r.Context)
	_, r.parent = ids(r.Parent)
	return r, r.trace != nil
}

// ids returns those in a traceparent, or nil.
func ids(traceparent string) (trace, span []byte) {
	if len(traceparent) < 55 {
		return nil, nil
	}
	both, err := hex.DecodeString(traceparent[3:35] + traceparent[36:52])
	if err != nil {
		return nil, nil
	}
	return both[:16], both[16:]
}

func (r *record) start() time.Time { return time.UnixMilli(r.StartMs) }

// at returns a moment of the request. It lies within the request even if the clock was set meanwhile.
func (r *record) at(micros int64) time.Time {
	return r.start().Add(time.Duration(max(0, min(micros, r.Micros))) * time.Microsecond)
}

// try is one call of the balancer, and what came of it. Times are in microseconds from the start of the request.
type try struct {
	peer                netip.AddrPort // not valid if none was picked
	status              int
	connected, answered bool
	picking, begin, end int64
}

// failure is the error.type of a try; "" if it has none.
func (t try) failure() string {
	switch {
	case t.answered && t.status >= 400:
		return strconv.Itoa(t.status)
	case t.answered:
		return ""
	case t.status == 0:
		return "canceled"
	case t.status == 504 && t.connected:
		return "timeout"
	case t.status == 504:
		return "connect_timeout"
	case !t.connected:
		return "connect_failed"
	case t.status != 502: // nginx notes no header time for an answer whose status causes a retry
		return strconv.Itoa(t.status)
	}
	return "bad_response"
}

// column returns the values of a list such as "502, 504 : 200" by their index; "-" beyond its end.
func column(list string) (value func(int) string, n int) {
	values := strings.Fields(strings.ReplaceAll(strings.ReplaceAll(list, " : ", " "), ",", " "))
	return func(i int) string {
		if i < len(values) {
			return values[i]
		}
		return "-"
	}, len(values)
}

func (r *record) tries() []try {
	peer, n := column(r.Peers)
	status, _ := column(r.Statuses)
	connect, _ := column(r.Connects)
	header, _ := column(r.Headers)
	took, _ := column(r.Times)
	tries := make([]try, n)
	end := r.Micros
	for i := n - 1; i >= 0; i-- {
		t := try{connected: connect(i) != "-", answered: header(i) != "-", end: end}
		if i < n-1 || !strings.HasSuffix(r.Mark, "-") {
			t.peer, _ = netip.ParseAddrPort(peer(i)) // anything else is the pool's own server, which answers 503
		}
		t.status, _ = strconv.Atoi(status(i))         // 0 for "-"
		seconds, _ := strconv.ParseFloat(took(i), 64) // likewise
		micros := int64(seconds * 1e6)
		t.picking, t.begin = end-micros, end-micros
		if len(r.Picks) == 2*n {
			t.picking, t.begin = r.Picks[2*i], r.Picks[2*i+1]
			// A slow client may read a buffered answer long after the try. nginx's clock ticks up to 10 ms apart.
			if end-t.begin-micros > 10_000 {
				t.end = t.begin + micros
			}
		}
		tries[i] = t
		end = t.picking
	}
	return tries
}
