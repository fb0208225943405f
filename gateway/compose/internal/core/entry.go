package core

import (
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/fairshare"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Entry is one Ingress, route, Gateway or load balancer, and what the stage intake has decided about it.
type Entry struct {
	// Source is the kind of the claim.Source that has read the object.
	Source string
	// Ours is set if the object is meant for this gateway, for example by its class.
	Ours bool
	// Shadowed is set while the object is in Inputs.Shadowed.
	Shadowed bool

	// Parsed is the version that the source has read from the snapshot.
	Parsed *versions.Version
	// Served is Parsed or the last good version, with its policies attached. It is nil if the object is not ours.
	Served *versions.Version
	// Newest says what is protected, even if it is too broken to be served. It also has its policies attached.
	Newest *versions.Version
	// Policies are the keys of the policies that Served and Newest reference.
	Policies []snapshot.Key

	// Closed says why all paths return 503. It is "" if they are served.
	Closed string
	// Clients are the client IPs that are admitted. nil admits all.
	Clients *model.Clients
	// Checks identifies the access control that the newest version asks for on all its paths.
	Checks string
	// Protected lists the Services behind the paths that have a check.
	Protected []snapshot.Key
	// trusted is what the object contributes to Inputs.Trusted.
	trusted map[TrustedHeader]struct{}

	// Size is how much of the proxy's memory the object asks for, and Share says whether it gets that.
	Size  stateSize
	Share fairshare.Verdict
}

// AsksForTLS reports whether the served version of an Ingress has a section in spec.tls.
func (e *Entry) AsksForTLS() bool { return len(e.Served.Listener.TLS)+len(e.Served.Listener.Spare) > 0 }

// KeepShare closes an entry again that has been settled again.
func (e *Entry) KeepShare() {
	if e.Share == fairshare.Closed && e.Closed == "" {
		e.Closed = NoRoomInState
	}
}

// Outcome says what is served while the newest version of an Ingress is invalid.
func (e *Entry) Outcome() problem.Outcome {
	switch {
	case e.Served.Meta != e.Parsed.Meta:
		return problem.LastGoodServed
	case e.Served.Canary != nil:
		return problem.CanaryUnused
	case e.Closed != "":
		return problem.ObjectClosed
	}
	return problem.RegexClosed
}

// CompareAge puts the oldest object first.
func CompareAge(a, b *Entry) int { return claim.CompareAge(a.Parsed.Claim, b.Parsed.Claim) }

// servedKeys lists the objects that are ours, by kind.
type servedKeys struct {
	lists   map[string][]snapshot.Key
	changes map[string]map[snapshot.Key]bool // true: it became ours
}

// Set records that an object has become ours, or has ceased to be.
func (s *servedKeys) Set(key claim.Key, ours bool) {
	if s.changes == nil {
		s.changes = map[string]map[snapshot.Key]bool{}
	}
	if s.changes[key.Kind] == nil {
		s.changes[key.Kind] = map[snapshot.Key]bool{}
	}
	s.changes[key.Kind][key.Key] = ours
}

// Sorted applies the changes. Neither the map nor its lists are changed later.
func (s *servedKeys) Sorted() map[string][]snapshot.Key {
	if len(s.changes) == 0 {
		return s.lists
	}
	lists := map[string][]snapshot.Key{}
	maps.Copy(lists, s.lists)
	for kind, changes := range s.changes {
		keys := slices.SortedFunc(maps.Keys(changes), snapshot.Key.Compare)
		lists[kind] = collection.MergeSorted(lists[kind], keys, snapshot.Key.Compare,
			func(k snapshot.Key) (snapshot.Key, bool) { return k, changes[k] })
		if len(lists[kind]) == 0 {
			delete(lists, kind)
		}
	}
	s.lists = lists
	s.changes = nil
	return lists
}
