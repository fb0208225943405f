package bgp

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"headgate/gateway/bgpconfig"
	"headgate/internal/tick"
)

// Try opens a session with each peer, without BFD and without routes, and returns how that went.
func Try(ctx context.Context, host string, peers []bgpconfig.Peer) bgpconfig.Status {
	peers = slices.Clone(peers)
	for i := range peers {
		peers[i].BFD = bgpconfig.BFD{}
	}
	s := New(host, slog.New(slog.DiscardHandler))
	s.Configure(bgpconfig.Plan{Peers: peers})
	defer start(ctx, func(ctx context.Context) { _ = s.Run(ctx) })() // it returns no error
	for {
		status := s.Status()
		waiting := slices.ContainsFunc(status.Sessions, func(s bgpconfig.Session) bool { return !s.Established && s.Fault == "" })
		if len(status.Sessions) == len(peers) && !waiting || ctx.Err() != nil {
			return status
		}
		<-tick.After(20 * time.Millisecond) // each step of an attempt has a time limit
	}
}
