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

// Entry is the build state of one Ingress, route, Gateway or load balancer.
//
// An entry tracks three versions of its object: Parsed, Served and Newest. They are all the same until an edit breaks the object, because
// headgate then keeps serving the last good version. This table shows which version each field holds after an edit:
//
//	The edit                                      Parsed  Served  Newest
//	is valid                                      new     new     new
//	adds an invalid annotation                    new     old     new
//	leaves a manifest file only partly readable   old     old     the readable parts of the new version
type Entry struct {
	// Source names the translator (a claim.Source) that has read the object, such as the one for Ingresses.
	Source string
	// Ours is set if the object is meant for this gateway, for example by its class.
	Ours bool
	// Shadowed is set if headgate serves the object while another controller still owns it and writes its status.
	Shadowed bool

	// Parsed is the version that the source has read from the snapshot.
	Parsed *versions.Version
	// Served is the version that gets requests: either Parsed or the last good version, with its policies attached. It is nil if Ours is
	// false.
	Served *versions.Version
	// Newest is the version that the user has written last, with its policies attached. Its access control applies even if the version is
	// too broken to be served.
	Newest *versions.Version
	// Policies are the keys of the policies that Served and Newest reference.
	Policies []snapshot.Key

	// ClosedReason says why all paths return 503. It is "" if they are served.
	ClosedReason string
	// AllowedClients is the object's IP allow-list. nil allows all clients.
	AllowedClients *model.IPAllowList
	// AccessFingerprint identifies the access control that the newest version asks for on all its paths.
	AccessFingerprint string
	// Protected lists the Services behind the paths that have access control.
	Protected []snapshot.Key
	// trusted lists the identity headers, such as the user name, that the object sends to its Services.
	trusted map[TrustedHeader]struct{}

	// Size is the proxy memory that the object needs. QuotaVerdict says whether that fits into its namespace's quota.
	Size         memorySize
	QuotaVerdict fairshare.Verdict
}

// AsksForTLS reports whether the served version of an Ingress has any entry in spec.tls. That includes the entries in UnmatchedTLS, which
// name none of the Ingress's hosts.
func (e *Entry) AsksForTLS() bool {
	return len(e.Served.IngressTLS.TLS)+len(e.Served.IngressTLS.UnmatchedTLS) > 0
}

// ReapplyQuota makes the paths of an object return 503 if it exceeds its memory quota. Call it after the object has been re-evaluated,
// because that resets ClosedReason.
func (e *Entry) ReapplyQuota() {
	if e.QuotaVerdict == fairshare.Closed && e.ClosedReason == "" {
		e.ClosedReason = OverMemoryQuota
	}
}

// DescribeAsOwner uses the parsed version, because a last good version does not show that its object is being deleted.
func (e *Entry) DescribeAsOwner(usualEnd string) string {
	return e.Parsed.Meta.DescribeAsOwner(e.Parsed.Kind, usualEnd)
}

func (e *Entry) Outcome() problem.Outcome {
	switch {
	case e.Served.Meta != e.Parsed.Meta: // Each version has its own Meta, so different pointers mean that an older version is served.
		return problem.LastGoodServed
	case e.Served.Canary != nil: // An invalid canary Ingress gets no share of the requests.
		return problem.CanaryUnused
	case e.ClosedReason != "":
		return problem.ObjectClosed
	}
	// One case remains: the edited version is served, and is not closed as a whole. That happens only if its error is an unusable regex, and
	// then only the paths with that regex return 503.
	return problem.RegexClosed
}

// CompareAge puts the oldest object first.
func CompareAge(a, b *Entry) int { return claim.CompareAge(a.Parsed.Claim, b.Parsed.Claim) }

// objectKeySet is a set of object keys, grouped by kind. It batches changes until Sorted is called.
type objectKeySet struct {
	lists   map[string][]snapshot.Key        // the sorted keys of each kind, as of the last call of Sorted
	changes map[string]map[snapshot.Key]bool // the changes since then, by kind; true adds a key, and false removes it
}

func (s *objectKeySet) Set(key claim.Key, isMember bool) {
	if s.changes == nil {
		s.changes = map[string]map[snapshot.Key]bool{}
	}
	if s.changes[key.Kind] == nil {
		s.changes[key.Kind] = map[snapshot.Key]bool{}
	}
	s.changes[key.Kind][key.Key] = isMember
}

// Sorted applies the pending changes, and returns the sorted keys of each kind. The result is never modified afterwards.
func (s *objectKeySet) Sorted() map[string][]snapshot.Key {
	if len(s.changes) == 0 {
		return s.lists
	}
	lists := map[string][]snapshot.Key{}
	maps.Copy(lists, s.lists)
	for kind, changes := range s.changes {
		keys := slices.SortedFunc(maps.Keys(changes), snapshot.Key.Compare)
		newValueOf := func(k snapshot.Key) (snapshot.Key, bool) { return k, changes[k] }
		lists[kind] = collection.MergeSorted(lists[kind], keys, snapshot.Key.Compare, newValueOf)
		if len(lists[kind]) == 0 {
			delete(lists, kind)
		}
	}
	s.lists = lists
	s.changes = nil
	return lists
}
