// Package limits implements the EdgePolicy block "limits": rate limits, quotas and limits on concurrent requests. They count per client IP,
// per authenticated user ("consumer"), or per value of an identity claim.
package limits

import (
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/filter/claims"
	"headgate/gateway/model"
	"headgate/internal/spelling"
)

// Kind describes the filter.
func Kind() filter.Kind {
	return filter.Kind{
		Prototype:            Filter{},
		Access:               filter.Restricts,
		AdmitsAll:            true, // a limit does not check who the client is, so it cannot replace another access check
		Module:               "limits.handler",
		SkippableInAuthCalls: true,
		Policy:               filter.ReadsBlock("limits", readBlock),
	}
}

// Spec is one limit as users write it.
type Spec struct {
	Requests   *int64              `json:"requests" doc:"How many requests a client may send in the period. A limit has either requests and per, or concurrent."`
	Per        string              `json:"per" enum:"second,minute,hour,day,month" doc:"The period of the limit. Limits per second or minute refill at a steady rate. Limits per hour, day or month are quotas, which follow the UTC calendar and survive restarts."`
	Concurrent *int64              `json:"concurrent" doc:"How many requests a client may have in progress on each edge host, including those that wait in a queue, streams and WebSockets."`
	By         string              `json:"by" default:"address" doc:"What requests are counted by: address (the client IP), consumer (the same as the sub claim), or the name of a claim. A request without that claim is counted by its consumer, and a request without a consumer by its client IP."`
	Claims     map[string][]string `json:"claims" doc:"Applies the limit only to requests that have, for each of these claims, one of the values."`
	IPv6Prefix int                 `json:"ipv6Prefix" default:"64" doc:"IPv6 addresses that share a prefix of this length count as one client."`
	Scope      string              `json:"scope" default:"host" enum:"host,group" doc:"Whether each edge host counts for itself, or all hosts of the group count together. A limit with concurrent is always per host."`
}

func (Spec) Doc() string {
	return "Limits on the number of requests. A request over any of them gets 429."
}

// Filter holds the limits of all policies of a route.
type Filter struct {
	List []Limit `json:"list"`
}

// Limit is the validated form of a Spec, which is sent to the proxy.
type Limit struct {
	filter.Origin
	// CounterID is a hash that identifies this limit's counters.
	CounterID string `json:"counters" show:"plain"`
	Requests  int64  `json:"requests,omitzero"`
	Per       string `json:"per,omitzero" show:"plain"`
	// Concurrent is 0 for a rate or a quota. Otherwise Requests and Per are zero.
	Concurrent int64             `json:"concurrent,omitzero"`
	By         string            `json:"by" show:"plain"`
	Claims     claims.Conditions `json:"claims,omitzero" show:"plain"`
	IPv6Prefix int               `json:"ipv6Prefix"`
	// SharedByAllHosts makes the limit apply to all edge hosts together, instead of to each host.
	SharedByAllHosts bool `json:"group,omitzero"`
}

const (
	// Values of Limit.By. Any other value is the name of a claim.
	byAddress  = "address"
	byConsumer = "sub" // the claim that names the authenticated user

	maxLimits = 16
	maxRate   = 1_000_000     // per second or minute
	maxQuota  = 1_000_000_000 // per hour, day or month

	maxConcurrent = 1_000_000

	minIPv6Prefix = 32
	maxIPv6Prefix = 128
)

func readBlock(b *filter.Block, specs *[]Spec) {
	b.CheckMaxLength("", len(*specs), maxLimits)
	var f Filter
	for i, spec := range *specs {
		element := b.At("[%d]", i)
		limit := readLimit(element, &spec)
		if duplicate := slices.IndexFunc(f.List, func(l Limit) bool { return l.CounterID == limit.CounterID }); duplicate >= 0 {
			when := "in the same period"
			if spec.Concurrent != nil {
				when = "in progress"
			}
			element.Refuse("", "it counts the same requests %s as entry %d; remove one of them", when, duplicate)
		}
		f.List = append(f.List, limit)
	}
	b.Add(f)
}

func readLimit(b *filter.Block, spec *Spec) Limit {
	limit := Limit{Origin: b.Origin, Per: spec.Per, Claims: claims.Read(b, ".claims", spec.Claims), IPv6Prefix: spec.IPv6Prefix}
	limit.SharedByAllHosts = spec.Scope == "group"
	if spec.Concurrent != nil {
		limit.Concurrent = readConcurrent(b, spec)
	} else {
		limit.Requests = readRequests(b, spec)
	}
	if spec.IPv6Prefix < minIPv6Prefix || spec.IPv6Prefix > maxIPv6Prefix {
		b.Refuse(".ipv6Prefix", "%d is out of range; write from %d to %d", spec.IPv6Prefix, minIPv6Prefix, maxIPv6Prefix)
	}
	limit.By = readClientKey(b, spec.By)
	limit.CounterID = counterID(&limit)
	return limit
}

func readRequests(b *filter.Block, spec *Spec) int64 {
	if spec.Requests == nil {
		b.Refuse(".requests", "the field is required; write requests and per, or concurrent")
		return 0
	}
	switch spec.Per {
	case "":
		b.Refuse(".per", "the field is required with requests; write one of second, minute, hour, day, month")
		return 0
	case "second", "minute":
		return readCount(b, ".requests", *spec.Requests, maxRate)
	default:
		return readCount(b, ".requests", *spec.Requests, maxQuota)
	}
}

func readConcurrent(b *filter.Block, spec *Spec) int64 {
	if spec.Requests != nil || spec.Per != "" {
		b.Refuse(".concurrent", "it cannot be combined with requests or per; write two limits")
	}
	if spec.Scope == "group" {
		b.Refuse(".scope", "each edge host counts concurrent requests for itself; remove scope, and divide the limit among the active hosts")
	}
	return readCount(b, ".concurrent", *spec.Concurrent, maxConcurrent)
}

func readCount(b *filter.Block, field string, count, highest int64) int64 {
	if count < 1 || count > highest {
		b.Refuse(field, "%d is out of range; write from 1 to %d", count, highest)
	}
	return count
}

func readClientKey(b *filter.Block, by string) string {
	if by == byAddress {
		return byAddress
	}
	if by == "consumer" {
		return byConsumer
	}
	if err := claims.CheckName(by); err != nil {
		b.Refuse(".by", "%v; or write address or consumer", err)
	} else if slices.Contains([]string{"ip", "IP", "client", "addresses"}, by) || isTypoOf(byAddress, by) {
		b.Warn(".by", fmt.Sprintf("%q is taken for the name of a claim; to count the addresses of clients, write address", by))
	} else if isTypoOf("consumer", by) {
		b.Warn(".by", fmt.Sprintf("%q is taken for the name of a claim; to count authenticated clients, write consumer", by))
	}
	return by
}

func isTypoOf(keyword, text string) bool {
	// A longer name, such as consumerId, is probably a real claim.
	return len(text) <= len(keyword)+1 && spelling.Distance(strings.ToLower(text), keyword) <= 2
}

// WithoutIdentity says what becomes of the limit if no request is authenticated. It returns "" if that makes no difference.
func (l *Limit) WithoutIdentity() string {
	switch {
	case len(l.Claims) > 0:
		return "its limit for certain claims never applies"
	case l.By != byAddress:
		return fmt.Sprintf("its limit by the claim %q counts by client IP", l.By)
	}
	return ""
}

// counterID hashes the fields that determine what a limit counts. It omits the number of requests and the position in the list,
// so that editing those does not reset the counts. Quotas are stored on disk under this ID, so a change to this function resets them all.
// A limit on concurrent requests differs from the others by its empty period.
func counterID(l *Limit) string {
	ipv6Prefix := 0
	if l.By == byAddress {
		ipv6Prefix = l.IPv6Prefix
	}
	var conditions []string
	for _, condition := range l.Claims {
		name := condition[0]
		values := slices.Sorted(slices.Values(condition[1:]))
		conditions = append(conditions, fmt.Sprintf("%q %q", name, values))
	}
	return filter.Hash(fmt.Appendf(nil, "%q %s %q %d %s", l.Policy, l.Per, l.By, ipv6Prefix, conditions))
}

func (Filter) Kind() string { return "policy_limits" }

func (f Filter) MergeAfter(before []model.Filter) filter.Filter {
	earlier, _ := model.FilterOf[Filter](before)
	return Filter{List: slices.Concat(earlier.List, f.List)}
}

func (f Filter) Describe() filter.Settings {
	var settings filter.Settings
	countByPolicy := map[string]int{}
	for _, l := range f.List {
		indexInPolicy := countByPolicy[l.Policy] // f.List may hold the limits of several policies.
		countByPolicy[l.Policy]++
		name := fmt.Sprintf("limits[%d]", indexInPolicy)
		var text string
		if l.Per != "" {
			text += fmt.Sprintf("%d per %s ", l.Requests, l.Per)
		}
		if l.Concurrent > 0 {
			text += fmt.Sprintf("%d concurrent ", l.Concurrent)
		}
		text += "by " + l.By
		if len(l.Claims) > 0 {
			text += " with " + l.Claims.String()
		}
		if l.SharedByAllHosts {
			text += ", on all hosts together"
		}
		settings = settings.
			Add(name+" of "+l.Policy, text).
			AddWithDefault(name+".ipv6Prefix of "+l.Policy, filter.Number(l.IPv6Prefix, ""), "64").
			AddComputed("counters of "+name+" of "+l.Policy, l.CounterID)
	}
	return settings
}
