package gatewayapi

import (
	"reflect"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// reader evaluates stale objects in stages. Each stage can only make objects of later stages stale.
type reader struct {
	Source
	*index
	gateways map[snapshot.Key]*gateway // ours
	parents  map[claim.Key]*parent     // those, and their ListenerSets
	defaults []snapshot.Key            // default Gateways, the oldest first
	routes   map[claim.Key]*route      // with a parent of ours
	// routed counts the references to a Service, by Gateway.
	routed map[snapshot.Key]map[snapshot.Key]int

	history      history
	regexVerdict claim.RegexVerdict

	claims map[claim.Key]*claim.Claim
	change func(claim.Key, *claim.Claim) // during Read
	board  board
}

func newReader(s Source) *reader {
	return &reader{
		Source: s, index: newIndex(s), board: newBoard(s),
		gateways: map[snapshot.Key]*gateway{}, parents: map[claim.Key]*parent{}, routes: map[claim.Key]*route{},
		routed: map[snapshot.Key]map[snapshot.Key]int{}, claims: map[claim.Key]*claim.Claim{},
		history: history{valid: map[claim.Key]snapshot.Object{}, outdated: map[claim.Key]snapshot.Object{}},
	}
}

func (r *reader) Read(s *snapshot.Snapshot, change func(claim.Key, *claim.Claim)) bool {
	r.takeIn(s)
	if len(r.stale) == 0 {
		return false
	}
	r.change = change
	for key := range r.stale.take(KindGatewayClass) {
		r.readClass(key)
	}
	r.readGateways()
	r.readRoutes()
	for key := range r.stale.take(KindBackendTLSPolicy) {
		r.readAncestors(key)
	}
	return false
}

// publish passes a claim on unless it is the same as before; nil withdraws it.
func (r *reader) publish(key claim.Key, c *claim.Claim) {
	if c != nil {
		warnOfUnknownFields(c)
		slices.SortFunc(c.Problems, problem.Compare)
		c.Problems = slices.Compact(c.Problems)
	}
	if reflect.DeepEqual(r.claims[key], c) {
		return
	}
	if r.claims[key] = c; c == nil {
		delete(r.claims, key)
	}
	r.change(key, c)
}

// orphan returns a claim that warns of a missing class or parent. In a cluster the object may be meant for another controller, so
// only manifests get one.
func orphan(kind string, meta *snapshot.Meta, f *fault) *claim.Claim {
	if meta.Origin == "" || f == nil {
		return nil
	}
	c := newClaim(kind, meta)
	c.Object = object{kind: kind, orphan: true}
	c.Problems = []problem.Problem{f.problemOf(c).AsWarning().WithEffect(problem.LeftOut)}
	return c
}

func (*reader) Owns(c, _ *claim.Claim) (bool, []problem.Problem) {
	if c.Object.(object).orphan {
		return false, c.Problems
	}
	return true, nil
}

func (r *reader) Named() (secrets, configMaps []snapshot.Key) {
	return r.keysRead(kindSecret), r.keysRead(kindConfigMap)
}
