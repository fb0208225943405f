package vipclient

import (
	"context"
	"slices"
	"time"

	"headgate/gateway/peering"
	"headgate/sync/config"
)

// BGPPath answers a GET with BGP. A POST makes the process read the key bgp again.
const BGPPath = "/v1/bgp"

// BGP is what `headgate bgp status -o json` prints.
type BGP struct {
	Host     string            `json:"host"`
	Time     time.Time         `json:"time"`
	Problems []string          `json:"problems"`
	Sessions []peering.Session `json:"sessions"`
	Routes   []peering.Route   `json:"routes"`
}

// AskBGP is like Ask.
func AskBGP(ctx context.Context, p Paths) (BGP, error) { return get[BGP](ctx, p, BGPPath) }

// Lacks reports whether the configuration has a peer for this host that the process does not have.
func (b BGP) Lacks(c config.Config) bool {
	return slices.ContainsFunc(c.Peering().PeersOf(b.Host), func(p peering.Peer) bool {
		return !slices.ContainsFunc(b.Sessions, func(s peering.Session) bool { return s.Peer == p.Name && s.Address == p.Address.Addr() })
	})
}
