package text

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"headgate/gateway/model"
	"headgate/internal/units"
	"headgate/ops/backends"
	"headgate/sync/nginx/luapush"
)

const columnGap = 2

// Upstreams prints a table of all upstreams.
func Upstreams(w io.Writer, l backends.List) error {
	table := tabwriter.NewWriter(w, 0, 0, columnGap, ' ', 0)
	fmt.Fprintln(table, "SERVICE PORT\tENDPOINTS\tDRAINING\tDOWN\tEJECTED\tIN FLIGHT\tNOTE")
	for _, u := range l.Upstreams {
		inFlight := ifElse(u.InFlightUnknown, "-", fmt.Sprint(u.InFlight))
		fmt.Fprintf(table, "%s\t%d\t%d\t%d\t%d\t%s\t%s\n", u.Upstream, u.Peers, u.Draining, u.Down, u.Ejected, inFlight, upstreamNote(u))
	}
	if err := table.Flush(); err != nil {
		return fmt.Errorf("write the Service ports: %w", err)
	}
	return nil
}

func noEndpointsNote(upstream string) string {
	if model.UpstreamID(upstream).IsStream() {
		return "no endpoints"
	}
	return "no endpoints: 503"
}

func upstreamNote(u backends.Upstream) string {
	notDraining := u.Peers - u.Draining
	switch {
	case u.Peers == 0:
		return noEndpointsNote(u.Upstream)
	case u.FailureReason != "":
		return "requests fail: " + string(u.FailureReason)
	case u.Panic:
		return "most endpoints are down or ejected, so all of them are tried"
	case u.Queued > 0:
		return "waiting for an endpoint: " + units.FormatCount(u.Queued, "request")
	case u.Clusters != nil && u.Down < u.Peers:
		return formatClusterShares(u.Clusters)
	case u.Down > 0 && u.Down >= notDraining:
		return "all endpoints are down, so all of them are tried"
	}
	return "-"
}

// Endpoints prints a table of the endpoints of one upstream.
func Endpoints(w io.Writer, u luapush.UpstreamPeers) error {
	table := tabwriter.NewWriter(w, 0, 0, columnGap, ' ', 0)
	fmt.Fprintf(w, "%s: %s, %d endpoints, revision %d%s\n", u.Upstream, u.Algorithm, len(u.Peers), u.Revision, upstreamState(u))
	if u.Clusters != nil {
		fmt.Fprintln(w, "clusters:", formatClusterShares(u.Clusters))
	}
	if len(u.Peers) > 0 {
		fmt.Fprintln(table, "ADDRESS\tPOD\tWEIGHT\tSTATE\tIN FLIGHT\tLATENCY\tFAILURES\tREQUESTS\tERRORS\tLAST ERROR")
	}
	for _, p := range u.Peers {
		address := addressInCluster(p.Address, p.Cluster)
		// An ejection resets the number of failures, so show "-" instead of a misleading 0.
		failures := ifElse(p.EjectedMs > 0 && p.Failures == 0, "-", fmt.Sprint(p.Failures))
		inFlight := ifElse(p.InFlightUnknown, "-", fmt.Sprint(p.InFlight))
		requests, errors := "-", "-"
		if p.Recent != nil {
			requests, errors = formatPercent(p.Recent.ShareOfRequests), formatPercent(p.Recent.ShareOfErrors)
		}
		fmt.Fprintf(table, "%s\t%s\t%d\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n",
			address, cmp.Or(p.Pod, "-"), p.Weight, peerState(p), inFlight, formatMeanLatency(p.LatencyMs), failures, requests, errors,
			formatLastError(p.LastError))
	}
	if err := table.Flush(); err != nil {
		return fmt.Errorf("write the endpoints: %w", err)
	}
	return nil
}

// nginx measures whole milliseconds, so the mean of a fast pod may be 0.
func formatMeanLatency(ms *float64) string {
	switch {
	case ms == nil:
		return "-"
	case *ms < 1:
		return "<1ms"
	}
	return (time.Duration(*ms) * time.Millisecond).String()
}

func upstreamState(u luapush.UpstreamPeers) string {
	text := ""
	if u.Panic {
		text += "; most endpoints are down or ejected, so all of them are tried"
	}
	if u.Queued > 0 {
		text += fmt.Sprintf("; %d requests wait for an endpoint", u.Queued)
	}
	return text
}

func peerState(p luapush.PeerView) string {
	var words []string
	if p.Draining {
		words = append(words, "draining")
	}
	if p.Down {
		words = append(words, "down")
	}
	if p.EjectedMs > 0 {
		remaining := time.Duration(p.EjectedMs) * time.Millisecond
		words = append(words, fmt.Sprintf("ejected for %s (%d so far)", remaining.Round(time.Second/10), p.Ejections))
	}
	if p.Share > 0 && p.Share < 1 {
		words = append(words, fmt.Sprintf("slow start at %.0f%%", 100*p.Share))
	}
	if len(words) == 0 {
		return "up"
	}
	return strings.Join(words, ", ")
}
