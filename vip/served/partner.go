package served

import (
	"slices"
	"time"
)

// maxMissed limits the missed changes that are recorded for one bucket while this host cannot read its cluster.
const maxMissed = 32

// partner holds the last Report of another gateway host, and how its state differs from this host's state.
//
// States are compared by bucket. Each Kubernetes object belongs to one of 256 buckets, and a bucket's "sum" is the checksum of its
// objects. A "listing" is a complete re-read of the cluster, which proves that a host's state was current at that time. All times are
// durations on the clock that the hosts share. A host's AsOf is the last time at which its state was known to be up to date.
//
// For example, both hosts have the sum A in a bucket. An Ingress is edited, and the partner reports the sum B. This host records B as a
// missed change, and forgets it when its own sum becomes B. If that takes too long, it asks for a new listing.
type partner struct {
	Report
	name           string
	previousSums   *Sums                  // the sums of the partner's previous Report, until the new one has been compared
	differences    map[int]difference     // by bucket
	missedByBucket map[int][]missedChange // by bucket, with the oldest change first
}

// difference is a bucket in which two hosts have different sums.
type difference struct {
	ours, theirs uint32
	since        time.Duration // when this pair of sums was first seen
	// permanent is set if the sums still differ after both hosts have made a new listing, for example because they read different
	// manifest folders. Neither host is then behind the other.
	permanent bool
}

// missedChange is a sum that a partner has reported for a bucket, and that this host has not reached yet.
type missedChange struct {
	sum        uint32
	asOf       time.Duration // the time at which the partner's state was current
	receivedAt time.Duration
}

func (t *Tracker) findOrAddPartner(name string) *partner {
	for _, p := range t.partners {
		if p.name == name {
			return p
		}
	}
	p := &partner{name: name, differences: map[int]difference{}, missedByBucket: map[int][]missedChange{}}
	t.partners = append(t.partners, p)
	return p
}

func (t *Tracker) isAlive(p *partner) bool { return slices.Contains(t.aliveMembers, p.name) }

// canCompare reports whether both states are known and have the same Scope (release and watched objects). It also rules out an
// Unfit partner, which should not serve traffic, for example because it reads the wrong cluster.
func (t *Tracker) canCompare(p *partner) bool {
	own := &t.memory.State
	bothKnown := own.isKnown() && p.State.isKnown()
	return bothKnown && own.Scope == p.State.Scope && !p.Unfit
}

// compareWith updates the differences from a partner, and the changes that this host has missed.
func (t *Tracker) compareWith(p *partner, now time.Duration) {
	ours, theirs := t.memory.State.Sums, p.State.Sums
	defer func() { p.previousSums = theirs }()
	if !t.canCompare(p) || *ours == *theirs {
		clear(p.differences)
		clear(p.missedByBucket)
		return
	}
	for bucket := range p.differences {
		if ours[bucket] == theirs[bucket] {
			delete(p.differences, bucket)
			delete(p.missedByBucket, bucket)
		}
	}
	for bucket, sum := range ours {
		if sum != theirs[bucket] {
			t.compareBucket(p, bucket, now)
		}
	}
}

// compareBucket handles a bucket whose sums differ. It forgets the missed changes that this host has caught up with, and records the
// partner's sum as a missed change if that sum is newer.
func (t *Tracker) compareBucket(p *partner, bucket int, now time.Duration) {
	ours, theirs := t.memory.State.Sums[bucket], p.State.Sums[bucket]
	diff := p.differences[bucket]
	if diff.ours != ours || diff.theirs != theirs {
		diff = difference{ours: ours, theirs: theirs, since: now, permanent: diff.permanent}
	}
	bothListedSince := t.listedAt > diff.since && p.ListedAt > diff.since
	if bothListedSince {
		diff.permanent = true
	}
	p.differences[bucket] = diff

	missed := t.stillMissedChanges(p, bucket)
	isRecorded := len(missed) > 0 && missed[len(missed)-1].sum == theirs
	canRecord := !isRecorded && len(missed) < maxMissed
	ownSumIsProven := t.listedAt > diff.since // This host has made a listing since the difference appeared.
	if canRecord && !ownSumIsProven && t.partnerIsAhead(p, bucket) {
		missed = append(missed, missedChange{sum: theirs, asOf: p.AsOf, receivedAt: now})
	}
	if len(missed) == 0 || diff.permanent {
		delete(p.missedByBucket, bucket)
	} else {
		p.missedByBucket[bucket] = missed
	}
}

// stillMissedChanges returns the missed changes of a bucket without the ones that this host has caught up with.
func (t *Tracker) stillMissedChanges(p *partner, bucket int) []missedChange {
	ours, theirs := t.memory.State.Sums[bucket], p.State.Sums[bucket]
	missed := p.missedByBucket[bucket]
	// Search from the newest change, because catching up with one change includes all earlier changes.
	for i, change := range slices.Backward(missed) {
		hasItsSum := change.sum == ours
		listedSince := change.asOf <= t.listedAt
		// Suppose that the partner reported B and then C, while this host went from A to C and on to D. It has overtaken the partner,
		// although it never had B.
		hadPartnerSumUntil := t.formerSums[bucketSum{bucket: bucket, sum: theirs}] // 0 if this host did not have that sum recently
		overtookPartner := hadPartnerSumUntil > change.receivedAt
		if hasItsSum || listedSince || overtookPartner {
			return missed[i+1:]
		}
	}
	return missed
}

// partnerIsAhead reports whether the partner's sum for a bucket is newer than this host's sum.
func (t *Tracker) partnerIsAhead(p *partner, bucket int) bool {
	theirs := p.State.Sums[bucket]
	justChanged := p.previousSums != nil && p.previousSums[bucket] != theirs
	if p.AsOf <= t.listedAt {
		return false // this host's listing is at least as recent
	}
	if hadUntil, hadSameSum := t.formerSums[bucketSum{bucket: bucket, sum: theirs}]; hadSameSum {
		// This host went from A to B, and the partner reports A, so usually the partner is behind. But the cluster may have gone back to A,
		// because etcd was restored or a new object was deleted again. Either of two observations shows that.
		provenByListing := p.ListedAt > hadUntil // The partner has re-read the cluster since this host left that sum.
		// The partner had this host's current sum in its previous report, so its new sum must be the later one.
		justLeftOurSum := justChanged && p.previousSums[bucket] == t.memory.State.Sums[bucket]
		return provenByListing || justLeftOurSum
	}
	// This host has never had that sum. The partner is ahead if its state is more recent.
	if p.AsOf > t.memory.AsOf {
		return true
	}
	if !p.HasAppliedState || p.HasMissedChanges {
		return false
	}
	// The partner reads its source and misses nothing itself. So it is also ahead if it has just changed the bucket, or if both states
	// have the same time.
	return justChanged || p.AsOf == t.memory.AsOf
}

func (t *Tracker) hasMissedChanges() bool {
	return slices.ContainsFunc(t.partners, func(p *partner) bool { return len(p.missedByBucket) > 0 })
}

// completeUntil returns the time up to which this host has all changes: just before the first missed change, but at most limit. This
// way, a watch that delivers every change 20 s late does not make the state look recent.
func (t *Tracker) completeUntil(limit time.Duration) time.Duration {
	for _, p := range t.partners {
		for _, missed := range p.missedByBucket {
			limit = min(limit, missed[0].asOf-time.Nanosecond)
		}
	}
	return limit
}

// longestWaitFor returns how long this host has been waiting for a change that a partner has.
func (t *Tracker) longestWaitFor(p *partner, now time.Duration) (longest time.Duration) {
	for _, missed := range p.missedByBucket {
		waitingSince := max(missed[0].receivedAt, t.lastBusyAt) // A delay does not count while the daemon is busy applying a state.
		longest = max(longest, now-waitingSince)
	}
	return longest
}

// needsListing reports whether a difference has lasted so long (relistAfter) that only a new listing can settle it.
// Differences from a partner that is known to be behind do not count.
func (t *Tracker) needsListing(now time.Duration) bool {
	for _, p := range t.partners {
		if t.longestWaitFor(p, now) >= relistAfter {
			return true
		}
		if p.HasMissedChanges || p.AsOf < t.memory.AsOf { // the partner is behind
			continue
		}
		for _, d := range p.differences {
			age := now - max(d.since, t.lastBusyAt)
			listedSince := t.listedAt > d.since
			if !d.permanent && !listedSince && age >= relistAfter {
				return true
			}
		}
	}
	return false
}
