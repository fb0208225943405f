package acme

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/publicsuffix"

	"headgate/component/acme/replica"
	"headgate/config"
)

// All namespaces share the CA's rate limits. This file enforces two quotas, so that one tenant cannot use them up: new orders per
// namespace, and new certificates per registered domain. Renewals are exempt from both.
//
// A candidate is a hostname that is due to be ordered. Its prospect says how likely the order is to succeed. From best to worst, the
// prospects are likelyToSucceed, dnsPointsElsewhere and failedBefore.
//
// Names that keep failing must not block names that would succeed. So a candidate competes only with orders of the same or a better
// prospect. For example, a namespace whose failed orders have reached its limit may still order a new name with correct DNS.

const (
	// orderQuotaPeriod is the window of the setting acme.ordersPerNamespace. It matches Let's Encrypt's order limit per account.
	orderQuotaPeriod = 3 * time.Hour
	// domainPeriod is the window of the setting acme.certificatesPerDomain.
	domainPeriod = 7 * 24 * time.Hour
)

// applyQuotas returns the candidates that may be ordered, and stores the reason for each other name in postponed.
//
// The result is sorted by prospect. Within a prospect, renewals come first. Then the namespaces take turns: the first new name of each
// namespace, then the second, and so on. Names that have failed before are instead sorted by how long they have been due.
func (s *scheduler) applyQuotas(due []candidate, now time.Time, postponed map[string]string) (admitted []candidate) {
	if len(due) == 0 {
		return nil
	}
	// Hand out the quotas to the best prospects first.
	slices.SortStableFunc(due, func(a, b candidate) int { return cmp.Compare(a.prospect, b.prospect) })
	perNamespace := s.newNamespaceQuota(now)
	perDomain := s.newDomainQuota(now)
	queuePosition := map[string]int{} // by name: 0 for a renewal, and otherwise the name's place among the new names of its namespace
	for _, c := range due {
		if why := cmp.Or(perNamespace.denyReason(c), perDomain.denyReason(c)); why != "" {
			postponed[c.Name] = why
			continue
		}
		queuePosition[c.Name] = perNamespace.add(c)
		perDomain.add(c)
		admitted = append(admitted, c)
	}
	slices.SortStableFunc(admitted, func(a, b candidate) int {
		if a.prospect == failedBefore && b.prospect == failedBefore {
			return a.State.RetryAt.Compare(b.State.RetryAt)
		}
		return cmp.Or(cmp.Compare(a.prospect, b.prospect), cmp.Compare(queuePosition[a.Name], queuePosition[b.Name]))
	})
	return admitted
}

// prospectCounts counts names by their prospect. The prospect is the index, and a lower index is better.
type prospectCounts [prospectCount]int

// atLeastAsGood returns the number of names whose prospect is p or better.
func (c prospectCounts) atLeastAsGood(p prospect) (count int) {
	for _, n := range c[:p+1] {
		count += n
	}
	return count
}

func incrementProspectCount[K comparable](tallies map[K]prospectCounts, key K, p prospect) {
	t := tallies[key]
	t[p]++
	tallies[key] = t
}

// namespaceQuota enforces acme.ordersPerNamespace during one round of the scheduler.
type namespaceQuota struct {
	limit int
	now   time.Time
	used  map[string]prospectCounts // by namespace
}

// newNamespaceQuota returns a quota that is filled with each namespace's recent orders for new names.
func (s *scheduler) newNamespaceQuota(now time.Time) namespaceQuota {
	quota := namespaceQuota{limit: s.cfg.OrdersPerNamespace, now: now, used: map[string]prospectCounts{}}
	for _, r := range s.store.All() {
		if !quota.hasRecentFirstOrder(r) {
			continue
		}
		if hasCertificate := r.Leaf() != nil; hasCertificate { // the order has succeeded, so it counts with the best prospect
			incrementProspectCount(quota.used, r.State.Namespace, likelyToSucceed)
		} else {
			incrementProspectCount(quota.used, r.State.Namespace, s.prospectOf(r))
		}
	}
	return quota
}

// hasRecentFirstOrder reports whether a name's first certificate was ordered within the quota period.
// Such a name counts once, however often its order is retried.
func (n namespaceQuota) hasRecentFirstOrder(r *replica.Record) bool {
	return !r.State.IsRenewal && n.now.Sub(r.State.Started) < orderQuotaPeriod
}

// denyReason returns why the namespace may not order the name, or "" if it may. Two limits apply to the namespace's recent orders. Those
// with the same or a better prospect than c must stay below n.limit. All of them together, whatever their prospect, must stay below twice
// that limit.
func (n namespaceQuota) denyReason(c candidate) string {
	isRenewal := c.Leaf() != nil
	if isRenewal || n.hasRecentFirstOrder(c.Record) { // a renewal is exempt, and a retry has been counted before
		return ""
	}
	used := n.used[c.namespace]
	total := used.atLeastAsGood(failedBefore) // the worst prospect, so this counts all names
	if used.atLeastAsGood(c.prospect) < n.limit && total < 2*n.limit {
		return ""
	}
	return fmt.Sprintf("namespace %s has ordered its %d new names of three hours; "+
		"wait, or ask the administrator to raise acme.ordersPerNamespace", c.namespace, n.limit)
}

// add counts an order, and returns its place in the queue of its namespace. A renewal has the place 0, so it goes first. A new name gets
// the number of the namespace's recent orders whose prospect is at least as good.
func (n namespaceQuota) add(c candidate) int {
	if isRenewal := c.Leaf() != nil; isRenewal {
		return 0
	}
	if !n.hasRecentFirstOrder(c.Record) {
		incrementProspectCount(n.used, c.namespace, c.prospect)
	}
	// A retry was not counted above, so the count may be 0. Return at least 1, because the place 0 is for renewals.
	return max(n.used[c.namespace].atLeastAsGood(c.prospect), 1)
}

// domainQuota divides the CA's limit for each registered domain among the namespaces, during one round of the scheduler.
//
// The CA enforces that limit with one token bucket per domain. Each new certificate takes a token, and the tokens come back evenly over a
// week. The whole state of a bucket is the time at which it will be full again.
type domainQuota struct {
	limit rateLimit // the CA's token bucket per domain; it has 0 tokens if the CA has no such limit
	now   time.Time
	isNew func(*replica.Record) bool // whether the name's next certificate costs a token; see isNewToCA
	// fullAt estimates, from the stored certificates, when the CA's bucket for each domain will be full again.
	fullAt map[string]time.Time
	// issued counts the new certificates of the last week. ordersByDomain counts the orders that are running, or that were admitted in this
	// round. ordersByNamespace splits those counts by namespace.
	issued            map[domainAndNamespace]int
	ordersByDomain    map[string]prospectCounts
	ordersByNamespace map[domainAndNamespace]prospectCounts
}

type domainAndNamespace struct{ domain, namespace string }

// registeredDomain returns example.co.uk for shop.example.co.uk. Like Let's Encrypt, it follows the Public Suffix List.
func registeredDomain(name string) string {
	name = strings.TrimPrefix(name, "*.")
	domain, _ := publicsuffix.EffectiveTLDPlusOne(name) // "" if the name is a public suffix itself
	return cmp.Or(domain, name)
}

// isNewToCA reports whether a name's next certificate counts against the quota of its domain. Only a first certificate, or the
// replacement of a staging certificate, counts. A quota must never make a trusted certificate expire.
func (m *Manager) isNewToCA(r *replica.Record) bool {
	staging := config.ACME{CA: "staging"}.Directory()
	leavesStaging := r.Issued.CA == staging && m.cfg.Directory() != staging
	return r.Leaf() == nil || leavesStaging
}

// newDomainQuota returns a quota that is filled with the running orders and the stored certificates of each domain.
func (s *scheduler) newDomainQuota(now time.Time) domainQuota {
	perWeek := s.cfg.DomainLimit()
	if perWeek == 0 {
		return domainQuota{}
	}
	quota := domainQuota{
		limit: rateLimit{capacity: perWeek, refillInterval: domainPeriod / time.Duration(perWeek)}, now: now, isNew: s.isNewToCA,
		fullAt: map[string]time.Time{}, issued: map[domainAndNamespace]int{}, ordersByDomain: map[string]prospectCounts{},
		ordersByNamespace: map[domainAndNamespace]prospectCounts{},
	}
	var issued []*replica.Record
	for _, r := range s.store.All() {
		if r.State.LockHolder != "" { // some host is ordering the name
			quota.add(candidate{Record: r, namespace: r.State.Namespace, prospect: s.prospectOf(r)})
		}
		if !r.State.FirstIssued.IsZero() && r.Issued.CA == s.cfg.Directory() {
			issued = append(issued, r)
		}
	}
	// Reconstruct the CA's token buckets, by taking one token for each name's first certificate, in chronological order.
	slices.SortFunc(issued, func(a, b *replica.Record) int { return a.State.FirstIssued.Compare(b.State.FirstIssued) })
	for _, r := range issued {
		domain := registeredDomain(r.Name)
		// spend takes one token at the given time, and returns the new time at which the bucket will be full.
		quota.fullAt[domain] = quota.limit.spend(quota.fullAt[domain], r.State.FirstIssued)
		if now.Sub(r.State.FirstIssued) < domainPeriod {
			quota.issued[domainAndNamespace{domain, r.State.Namespace}]++
		}
	}
	return quota
}

func (d domainQuota) appliesTo(c candidate) bool { return d.limit.capacity > 0 && d.isNew(c.Record) }

// denyReason returns why the namespace may not have another certificate, or "" if it may. A namespace may use four fifths of what the other
// namespaces leave. With a limit of 50, the first namespace can get 40 certificates, the second 8 of the remaining 10, and the third the
// last 2. A wildcard is never denied, because it is the recommended way to stay within the limit.
func (d domainQuota) denyReason(c candidate) string {
	if !d.appliesTo(c) || strings.HasPrefix(c.Name, "*.") {
		return ""
	}
	domain := registeredDomain(c.Name)
	key := domainAndNamespace{domain, c.namespace}
	// spent is the number of tokens that are missing from the CA's bucket. free is the rest, minus one token for each competing order that is
	// running or admitted.
	spent := d.limit.missingTokens(d.fullAt[domain], d.now)
	free := d.limit.capacity - spent - d.ordersByDomain[domain].atLeastAsGood(c.prospect)
	// Charge the namespace for its own orders, and for its certificates whose tokens have not come back yet. If it got 30 certificates this
	// week, but only 10 tokens are still missing, it is charged for 10.
	usedByNamespace := min(d.issued[key], spent) + d.ordersByNamespace[key].atLeastAsGood(c.prospect)
	leftByOthers := usedByNamespace + free  // what this namespace could get if it took everything
	if usedByNamespace*5 < leftByOthers*4 { // less than four fifths
		return ""
	}
	who := "namespace " + c.namespace + " has used its share"
	if usedByNamespace == 0 {
		who = "other namespaces have used all"
	}
	// Suggest a wildcard that covers the name, such as *.example.com for shop.example.com. No wildcard covers the domain itself.
	wildcard := "a wildcard"
	if c.Name != domain {
		_, parent, _ := strings.Cut(c.Name, ".")
		wildcard = "*." + parent
	}
	return fmt.Sprintf("%s of the %d new certificates that the CA issues for %s in a week (acme.certificatesPerDomain); "+
		"wait, or ask the administrator to add %s to acme.wildcards", who, d.limit.capacity, domain, wildcard)
}

// add counts a running or admitted order.
func (d domainQuota) add(c candidate) {
	if d.appliesTo(c) {
		domain := registeredDomain(c.Name)
		incrementProspectCount(d.ordersByDomain, domain, c.prospect)
		incrementProspectCount(d.ordersByNamespace, domainAndNamespace{domain, c.namespace}, c.prospect)
	}
}
