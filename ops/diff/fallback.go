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
// When an edit makes a route invalid, the daemon keeps serving the route's last valid rules, and the diff must predict that. The
// daemon's last-good file is not enough, because it only covers routes that are already invalid.
func (c *comparison) addValidRoutes(kept *snapshot.Kept, now time.Time) {
	served, err := servedObjects(c.answer, now)
	if err != nil {
		c.note("the daemon's manifests cannot be read, so a route that becomes invalid is shown without its last valid rules: %v", err)
		return
	}
	invalid := map[claim.Key]bool{}
	for _, p := range c.answer.Problems {
		if strings.HasPrefix(p.Field, "spec.rules[") && gatewayapi.InvalidatesRule(p.Reason) {
			invalid[claim.Key{Kind: p.Kind, Key: snapshot.Key{Namespace: p.Namespace, Name: p.Name}}] = true
		}
	}
	kept.HTTPRoutes = append(validRoutes(served.HTTPRoutes, gatewayapi.KindHTTPRoute, invalid), kept.HTTPRoutes...)
	kept.GRPCRoutes = append(validRoutes(served.GRPCRoutes, gatewayapi.KindGRPCRoute, invalid), kept.GRPCRoutes...)
	kept.TLSRoutes = append(validRoutes(served.TLSRoutes, gatewayapi.KindTLSRoute, invalid), kept.TLSRoutes...)
	kept.TCPRoutes = append(validRoutes(served.TCPRoutes, gatewayapi.KindTCPRoute, invalid), kept.TCPRoutes...)
	kept.UDPRoutes = append(validRoutes(served.UDPRoutes, gatewayapi.KindUDPRoute, invalid), kept.UDPRoutes...)
}

func validRoutes[T snapshot.Object](routes []T, kind string, invalid map[claim.Key]bool) []T {
	return slices.DeleteFunc(slices.Clone(routes), func(o T) bool { return invalid[claim.Key{Kind: kind, Key: o.Metadata().Key}] })
}

// servedObjects returns the Kubernetes objects that the daemon currently serves. Inside the daemon they are in memory. Another process
// reads them from the daemon's manifest folders and from the store of `headgate apply`.
func servedObjects(a Answer, now time.Time) (s *snapshot.Snapshot, err error) {
	if a.Objects != nil {
		return a.Objects, nil
	}
	s = &snapshot.Snapshot{}
	if len(a.Manifests) > 0 {
		if s, err = read(a, a.Manifests, now); err != nil {
			return nil, err
		}
	}
	if applied, unread := manifeststore.Open(a.StateDir); unread == nil { // Compare reports the error
		s = applied.Over(s)
	}
	return s, nil
}
