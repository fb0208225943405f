package diff

import (
	"slices"
	"strings"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
	"headgate/sync/source/manifeststore"
)

// addValidRoutes adds the Gateway API routes that are currently valid to lastGood.
//
// When an edit makes a route invalid, the daemon keeps serving the route's last valid rules, and the diff must predict that. The daemon's
// last-good file is not enough, because it only covers routes that are already invalid.
func (c *comparison) addValidRoutes(lastGood *snapshot.Kept, now time.Time) {
	served, err := servedObjects(c.current, now)
	if err != nil {
		c.addNote("the daemon's manifests cannot be read, so a route that becomes invalid is shown without its last good rules: %v", err)
		return
	}
	invalid := map[claim.Key]bool{}
	for _, p := range c.current.Problems {
		if strings.HasPrefix(p.Field, "spec.rules[") && gatewayapi.InvalidatesRule(p.Reason) {
			invalid[claim.Key{Kind: p.Kind, Namespace: p.Namespace, Name: p.Name}] = true
		}
	}
	lastGood.HTTPRoutes = append(validRoutes(served.HTTPRoutes, gatewayapi.KindHTTPRoute, invalid), lastGood.HTTPRoutes...)
	lastGood.GRPCRoutes = append(validRoutes(served.GRPCRoutes, gatewayapi.KindGRPCRoute, invalid), lastGood.GRPCRoutes...)
	lastGood.TLSRoutes = append(validRoutes(served.TLSRoutes, gatewayapi.KindTLSRoute, invalid), lastGood.TLSRoutes...)
	lastGood.TCPRoutes = append(validRoutes(served.TCPRoutes, gatewayapi.KindTCPRoute, invalid), lastGood.TCPRoutes...)
	lastGood.UDPRoutes = append(validRoutes(served.UDPRoutes, gatewayapi.KindUDPRoute, invalid), lastGood.UDPRoutes...)
}

func validRoutes[T snapshot.Object](routes []T, kind string, invalid map[claim.Key]bool) []T {
	return slices.DeleteFunc(slices.Clone(routes), func(o T) bool { return invalid[claim.Key{Kind: kind, Key: o.Metadata().Key}] })
}

func servedObjects(current Applied, now time.Time) (s *snapshot.Snapshot, err error) {
	if current.Objects != nil {
		return current.Objects, nil
	}
	s = &snapshot.Snapshot{}
	if len(current.Manifests) > 0 {
		if s, err = readManifests(current, current.Manifests, now); err != nil {
			return nil, err
		}
	}
	// An unreadable store is skipped here, because Compare, the entry point of the diff, reports that error itself.
	if store, storeErr := manifeststore.Open(current.StateDir); storeErr == nil {
		s = store.Over(s)
	}
	return s, nil
}
