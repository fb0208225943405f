package framework

import (
	"maps"
	"math"
	"slices"

	"headgate/gateway/annotations"
	"headgate/migrate/report"
)

// maxWeight is the largest backend weight that Gateway API allows. maxRate is the largest request limit that an EdgePolicy allows per
// second or minute, and maxQuota the largest for longer periods.
const maxWeight, maxRate, maxQuota = 1_000_000, 1_000_000, 1_000_000_000

// Weight reads the "weight" of one entry in a list of backends. If any weight is too large for Gateway API, all are scaled down equally.
func Weight(entry Field, list []Field) *int32 {
	weight := entry.Key("weight")
	largest := maxWeight
	for _, other := range list {
		largest = max(largest, other.Key("weight").Int())
	}
	if weight.Int() < 0 {
		weight.FailClosed("the weight is negative; write 0 or more")
	}
	// Round up, so that a small weight does not become 0.
	nonNegative := float64(max(0, weight.Int()))
	scaled := math.Ceil(nonNegative * maxWeight / float64(largest))
	return new(int32(min(maxWeight, scaled)))
}

// validLimits clamps rate limits to the range that an EdgePolicy accepts. Of limits that differ only in "requests", it keeps the lowest. A
// limit looks like {"requests": 10, "per": "second"}.
func validLimits(from Field, limits []Map) (valid []Map) {
	lowest := map[string]Map{}
	for _, limit := range limits {
		requests, _ := limit["requests"].(int)
		maxRequests := maxQuota
		if slices.Contains([]any{"second", "minute"}, limit["per"]) {
			maxRequests = maxRate
		}
		if requests < 1 {
			from.FailClosed("a limit of %d would reject all requests; set it to 1 or more", requests)
		} else if requests > maxRequests {
			from.Differs("a client may send at most %d requests per %s", maxRequests, limit["per"])
		}
		limit = maps.Clone(limit)
		delete(limit, "requests")
		key := report.CompactJSON(limit)
		if earlier, known := lowest[key]["requests"].(int); known {
			maxRequests = earlier
		} else {
			lowest[key] = limit
			valid = append(valid, limit)
		}
		// This also updates the result, because valid holds the same map.
		lowest[key]["requests"] = min(max(1, requests), maxRequests)
	}
	return valid
}

// A malformed IP range makes the policy deny all clients.
func checkNetworks(from Field, spec Map) {
	written := Field{value: ToMap(spec)}
	entries := append(written.Get("clients.allow").Items(), written.Get("clients.deny").Items()...)
	for _, rule := range written.Key("allow").Items() {
		entries = append(entries, rule.Key("clients").Items()...)
	}
	for _, entry := range entries {
		if _, err := annotations.ParseNetwork(entry.peekText()); err != nil {
			from.FailClosed("%q is not a network; write one such as 10.0.0.0/8, and convert again", entry.peekText())
			delete(spec, "allow") // It may contain the malformed range, which would make the policy invalid.
			spec["clients"] = Map{"deny": []string{"0.0.0.0/0", "::/0"}}
		}
	}
}
