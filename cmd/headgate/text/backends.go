package text

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"headgate/sync/answers/peers"
	"headgate/sync/nginx/luapush"
)

const columnGap = 2

// Upstreams prints a table of all upstreams.
func Upstreams(w io.Writer, l peers.List) error {
	t := tabwriter.NewWriter(w, 0, 0, columnGap, ' ', 0)
	fmt.Fprintln(t, "UPSTREAM\tENDPOINTS\tDRAINING\tDOWN\tEJECTED\tIN FLIGHT\tNOTE")
	for _, u := range l.Upstreams {
		fmt.Fprintf(t, "%s\t%d\t%d\t%d\t%d\t%d\t%s\n", u.Upstream, u.Peers, u.Draining, u.Down, u.Ejected, u.InFlight, upstreamNote(u))
	}
	if err := t.Flush(); err != nil {
		return fmt.Errorf("write the upstreams: %w", err)
	}
	return nil
}

func upstreamNote(u peers.Upstream) string {
	switch {
	case u.Peers == 0:
		return "no endpoints: 503"
	case u.Panic:
		return "PANIC: too many are down or ejected, so all are used"
	case u.Clusters != nil && u.Down < u.Peers:
		return upstreamShares(u.Clusters)
	case u.Down >= u.Peers-u.Draining && u.Down > 0:
		return "all are down, so all are used"
	}
	return "-"
}

// Endpoints prints a table of the endpoints of one upstream.
func Endpoints(w io.Writer, u luapush.UpstreamPeers) error {
	t := tabwriter.NewWriter(w, 0, 0, columnGap, ' ', 0)
	fmt.Fprintf(w, "%s: %s, %d endpoints, revision %d%s\n", u.Upstream, u.Algorithm, len(u.Peers), u.Revision, upstreamState(u))
	if u.Clusters != nil {
		fmt.Fprintln(w, "clusters:", upstreamShares(u.Clusters))
	}
	if len(u.Peers) > 0 {
		fmt.Fprintln(t, "ADDRESS\tWEIGHT\tSTATE\tIN FLIGHT\tFAILURES\tSHARE")
	}
	for _, p := range u.Peers {
		address := addressInCluster(p.Address, p.Cluster)
		fmt.Fprintf(t, "%s\t%d\t%s\t%d\t%d\t%.0f%%\n", address, p.Weight, peerState(p), p.InFlight, p.Failures, 100*p.Share)
	}
	if err := t.Flush(); err != nil {
		return fmt.Errorf("write the endpoints: %w", err)
	}
	return nil
}

func upstreamState(u luapush.UpstreamPeers) string {
	text := ""
	if u.Panic {
		text += "; PANIC: too many are down or ejected, so all are used"
	}
	if u.Queued > 0 {
		text += fmt.Sprintf("; %d requests wait for an endpoint", u.Queued)
	}
	return text
}

// peerState names the state of a peer: "up", or all that keeps it from being picked.
func peerState(p luapush.PeerView) string {
	var words []string
	if p.Draining {
		words = append(words, "draining")
	}
	if p.Down {
		words = append(words, "down")
	}
	if p.EjectedMs > 0 {
		left := time.Duration(p.EjectedMs) * time.Millisecond
		words = append(words, fmt.Sprintf("ejected for %s (%d so far)", left.Round(time.Second/10), p.Ejections))
	}
	if len(words) == 0 {
		return "up"
	}
	return strings.Join(words, ", ")
}
