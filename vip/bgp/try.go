package bgp

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"headgate/gateway/bgpconfig"
	"headgate/internal/tick"
)

// Try tests the configuration of BGP peers. It opens a session with each peer, without BFD and without announcing routes. It returns
// the status as soon as every session has either been established or failed, or when ctx is canceled, and closes the sessions again.
func Try(ctx context.Context, host string, peers []bgpconfig.Peer) bgpconfig.Status {
	peers = slices.Clone(peers)
	for i := range peers {
		peers[i].BFD = bgpconfig.BFD{}
	}
	speaker := New(host, slog.New(slog.DiscardHandler))
	speaker.Configure(bgpconfig.Plan{Peers: peers})
	stopSpeaker := startGoroutine(ctx, func(ctx context.Context) { _ = speaker.Run(ctx) }) // Run always returns nil
	defer stopSpeaker()
	for {
		status := speaker.Status()
		waiting := slices.ContainsFunc(status.Sessions, func(s bgpconfig.Session) bool { return !s.Established && s.Fault == "" })
		// The list of sessions is empty until the speaker has applied its configuration.
		finished := len(status.Sessions) == len(peers) && !waiting
		if finished || ctx.Err() != nil {
			return status
		}
		<-tick.After(20 * time.Millisecond) // the loop ends, because every connection attempt has a timeout
	}
}
