package acme

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/publicsuffix"

	"headgate/api/admin"
	"headgate/component/acme/replica"
	"headgate/config"
)

// All namespaces share the CA's rate limits. This file enforces two quotas, so that one tenant cannot use them up: new orders per
// namespace, and new certificates per registered domain. Renewals are exempt from both.
//
// Names that keep failing must not block names that would succeed. So a candidate competes only with orders of the same or a better
// prospect.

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
func (s *scheduler) applyQuotas(due []candidate, now time.Time, postponed map[string]string) (withinQuota []candidate) {
	if len(due) == 0 {
		return nil
	}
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
		withinQuota = append(withinQuota, c)
	}
	slices.SortStableFunc(withinQuota, func(a, b candidate) int {
		if a.prospect == failedBefore && b.prospect == failedBefore {
			return a.State.RetryAt.Compare(b.State.RetryAt)
		}
		return cmp.Or(cmp.Compare(a.prospect, b.prospect), cmp.Compare(queuePosition[a.Name], queuePosition[b.Name]))
	})
	return withinQuota
}

type prospectCounts [prospectCount]int

func (counts prospectCounts) atLeastAsGood(p prospect) (count int) {
	for _, n := range counts[:p+1] {
		count += n
	}
	return count
}

func incrementProspectCount[K comparable](tallies map[K]prospectCounts, key K, p prospect) {
	counts := tallies[key]
	counts[p]++
	tallies[key] = counts
}

type namespaceQuota struct {
	limit int
	now   time.Time
	used  map[string]prospectCounts // by namespace
}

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

// A name counts once, however often its first order is retried.
func (q namespaceQuota) hasRecentFirstOrder(r *replica.Record) bool {
	return !r.State.IsRenewal && q.now.Sub(r.State.Started) < orderQuotaPeriod
}

func (q namespaceQuota) denyReason(c candidate) string {
	isRenewal := c.Leaf() != nil
	if isRenewal || q.hasRecentFirstOrder(c.Record) { // a renewal is exempt, and a retry has been counted before
		return ""
	}
	used := q.used[c.namespace]
	total := used.atLeastAsGood(failedBefore) // the worst prospect, so this counts all names
	if used.atLeastAsGood(c.prospect) < q.limit && total < 2*q.limit {
		return ""
	}
	return fmt.Sprintf("namespace %s has reached its limit of %d new hostnames in three hours; "+
		"wait, or ask the administrator to raise acme.ordersPerNamespace", c.namespace, q.limit)
}

// add returns the order's place in the queue of its namespace, which is 0 for a renewal.
func (q namespaceQuota) add(c candidate) int {
	if isRenewal := c.Leaf() != nil; isRenewal {
		return 0
	}
	if isRetry := q.hasRecentFirstOrder(c.Record); !isRetry {
		incrementProspectCount(q.used, c.namespace, c.prospect)
	}
	// A retry was not counted above, so the count may be 0. Return at least 1, because the place 0 is for renewals.
	return max(q.used[c.namespace].atLeastAsGood(c.prospect), 1)
}

// domainQuota divides the CA's limit for each registered domain among the namespaces, during one round of the scheduler.
//
// The CA enforces that limit with one token bucket per domain.
type domainQuota struct {
	bucket rateLimit // the CA's token bucket per domain; it has 0 tokens if the CA has no such limit
	now    time.Time
	isNew  func(*replica.Record) bool
	// fullAt estimates, from the stored certificates, when the CA's bucket for each domain will be full again.
	fullAt map[string]time.Time
	// issuedLastWeek counts the new certificates of the last week.
	issuedLastWeek map[domainAndNamespace]int
	// ordersByDomain counts the pending orders: those that are running, and those that have passed the quotas in this round.
	// ordersByNamespace splits those counts by namespace.
	ordersByDomain    map[string]prospectCounts
	ordersByNamespace map[domainAndNamespace]prospectCounts
}

type domainAndNamespace struct{ domain, namespace string }

// Like Let's Encrypt, registeredDomain follows the Public Suffix List.
func registeredDomain(name string) string {
	name = strings.TrimPrefix(name, "*.")
	domain, _ := publicsuffix.EffectiveTLDPlusOne(name) // "" if the name is a public suffix itself
	return cmp.Or(domain, name)
}

// For the CA, an order is a renewal only if it has issued a certificate for exactly the same names. headgate orders one name at a time, so
// each name of an imported certificate with several names is new.
func (m *Manager) isNewToCA(r *replica.Record) bool {
	staging := config.ACME{CA: "staging"}.Directory()
	leavesStaging := r.Issued.CA == staging && m.cfg.Directory() != staging
	return r.Leaf() == nil || leavesStaging || sharesImportedCertificate(r)
}

func sharesImportedCertificate(r *replica.Record) bool {
	return r.Issued.CA == replica.Imported && r.Leaf() != nil && len(r.Leaf().DNSNames) > 1
}

func (s *scheduler) newDomainQuota(now time.Time) domainQuota {
	perWeek := s.cfg.DomainLimit()
	if perWeek == 0 {
		return domainQuota{}
	}
	quota := domainQuota{
		bucket: rateLimit{capacity: perWeek, refillInterval: domainPeriod / time.Duration(perWeek)}, now: now, isNew: s.isNewToCA,
		fullAt: map[string]time.Time{}, issuedLastWeek: map[domainAndNamespace]int{}, ordersByDomain: map[string]prospectCounts{},
		ordersByNamespace: map[domainAndNamespace]prospectCounts{},
	}
	var issuedRecords []*replica.Record
	for _, r := range s.store.All() {
		if r.State.LockHolder != "" {
			quota.add(candidate{Record: r, namespace: r.State.Namespace, prospect: s.prospectOf(r)})
		}
		if !r.State.FirstIssued.IsZero() && r.Issued.CA == s.cfg.Directory() {
			issuedRecords = append(issuedRecords, r)
		}
	}
	// Reconstruct the CA's token buckets, by taking one token for each name's first certificate, in chronological order.
	slices.SortFunc(issuedRecords, func(a, b *replica.Record) int { return a.State.FirstIssued.Compare(b.State.FirstIssued) })
	for _, r := range issuedRecords {
		domain := registeredDomain(r.Name)
		quota.fullAt[domain] = quota.bucket.spend(quota.fullAt[domain], r.State.FirstIssued)
		if now.Sub(r.State.FirstIssued) < domainPeriod {
			quota.issuedLastWeek[domainAndNamespace{domain, r.State.Namespace}]++
		}
	}
	return quota
}

func (q domainQuota) appliesTo(c candidate) bool { return q.bucket.capacity > 0 && q.isNew(c.Record) }

// A namespace may use four fifths of what the other namespaces leave. With a limit of 50, the first namespace can get 40 certificates, the
// second 8 of the remaining 10, and the third the last 2. A wildcard is never denied, because it is the recommended way to stay within the
// limit.
func (q domainQuota) denyReason(c candidate) string {
	if !q.appliesTo(c) || strings.HasPrefix(c.Name, "*.") {
		return ""
	}
	// A quota must never make a trusted certificate expire.
	if sharesImportedCertificate(c.Record) && admin.ExpiresSoon(c.Leaf().NotBefore, c.Leaf().NotAfter, q.now) {
		return ""
	}
	domain := registeredDomain(c.Name)
	key := domainAndNamespace{domain, c.namespace}
	// Each pending order that competes with this candidate will take a token too.
	spent := q.bucket.missingTokens(q.fullAt[domain], q.now)
	competingOrders := q.ordersByDomain[domain].atLeastAsGood(c.prospect)
	free := q.bucket.capacity - spent - competingOrders
	// Charge the namespace for its own orders, and for its certificates whose tokens have not come back yet. If it got 30 certificates this
	// week, but only 10 tokens are still missing, it is charged for 10.
	ownCertificates := min(q.issuedLastWeek[key], spent)
	ownOrders := q.ordersByNamespace[key].atLeastAsGood(c.prospect)
	usedByNamespace := ownCertificates + ownOrders
	leftByOthers := usedByNamespace + free
	if usedByNamespace*5 < leftByOthers*4 {
		return ""
	}
	who := "namespace " + c.namespace + " has used its share"
	if usedByNamespace == 0 {
		who = "other namespaces have used all"
	}
	// No wildcard covers the domain itself.
	wildcard := "a wildcard"
	if c.Name != domain {
		_, parent, _ := strings.Cut(c.Name, ".")
		wildcard = "*." + parent
	}
	return fmt.Sprintf("%s of the %d new certificates that the CA issues for %s in a week (acme.certificatesPerDomain); "+
		"wait, or ask the administrator to add %s to acme.wildcards", who, q.bucket.capacity, domain, wildcard)
}

func (q domainQuota) add(c candidate) {
	if q.appliesTo(c) {
		domain := registeredDomain(c.Name)
		incrementProspectCount(q.ordersByDomain, domain, c.prospect)
		incrementProspectCount(q.ordersByNamespace, domainAndNamespace{domain, c.namespace}, c.prospect)
	}
}
