package limits

import (
	"strings"
	"testing"

	"headgate/gateway/filter/blocktest"
	"headgate/test/kit/filtertest"
)

// `by: consumer` is another name for `by: sub`.

// "counters" is a limit's counter ID, a hash of what the limit counts. These hashes must never change, because quotas are stored on disk
// under them.
func TestPushedJSON(t *testing.T) {
	pushed := new(blocktest.World).Pushed(t, Kind(),
		`[{requests: 5, per: second}, {requests: 9, per: month, by: consumer, claims: {plan: [free]}, scope: group}]`)
	filtertest.ExpectPushedJSON(t, pushed,
		`{"list":[{"policy":"shop/p","counters":"2f3acce024a1103fe345a74c82c8a6a9","requests":5,"per":"second","by":"address","ipv6Prefix":64},`+
			`{"policy":"shop/p","counters":"dc009644e3198989079266b4341b6f5b","requests":9,"per":"month","by":"sub","claims":[["plan","free"]],`+
			`"ipv6Prefix":64,"group":true}]}`)
}

func TestConcurrencyLimitHasCountersOfItsOwn(t *testing.T) {
	f := blocktest.Read(t, Kind(), `[{requests: 4, per: second, by: consumer}, {concurrent: 4, by: consumer}]`).Filters[0].(Filter)
	rate, concurrent := f.List[0], f.List[1]
	if concurrent.Concurrent != 4 || concurrent.By != byConsumer || concurrent.CounterID == rate.CounterID {
		t.Errorf("got %+v beside %+v", concurrent, rate)
	}
}

// Counts survive an edit if the limit keeps its counter ID. Each case is an edited list, with whether its last limit keeps the ID of the
// original limit. The position in the list, the number of requests, ipv6Prefix and the order of claim values do not affect the ID. The
// period, `by` and the claims do.
func TestWhichEditsKeepTheCounts(t *testing.T) {
	lastCounterID := func(text string) string {
		list := blocktest.Read(t, Kind(), text).Filters[0].(Filter).List
		return list[len(list)-1].CounterID
	}
	originalID := lastCounterID(`[{requests: 9, per: day, by: sub, claims: {plan: [a, b]}}]`)
	for text, want := range map[string]bool{
		`[{requests: 1, per: hour}, {requests: 20, per: day, by: consumer, claims: {plan: [b, a]}, ipv6Prefix: 48}]`: true,
		`[{requests: 9, per: month, by: sub, claims: {plan: [a, b]}}]`:                                               false,
		`[{requests: 9, per: day, by: org, claims: {plan: [a, b]}}]`:                                                 false,
		`[{requests: 9, per: day, by: sub, claims: {plan: [a]}}]`:                                                    false,
	} {
		if kept := lastCounterID(text) == originalID; kept != want {
			t.Errorf("%s keeps the counts: %t", text, kept)
		}
	}
}

func TestInvalidLimitsAreRejected(t *testing.T) {
	for text, want := range map[string]string{
		`[{per: day}]`:                                       "spec.limits[0].requests: the field is required",
		`[{requests: 1}]`:                                    "spec.limits[0].per: the field is required",
		`[{concurrent: 0}]`:                                  "spec.limits[0].concurrent: 0 is out of range",
		`[{concurrent: 2, per: day}]`:                        "write two limits",
		`[{concurrent: 2, requests: 5}]`:                     "write two limits",
		`[{concurrent: 2, scope: group}]`:                    "spec.limits[0].scope: each edge host counts concurrent requests for itself",
		`[{concurrent: 2}, {concurrent: 3}]`:                 "spec.limits[1]: it counts the same requests in progress as entry 0",
		`[{requests: 0, per: day}]`:                          "spec.limits[0].requests: 0 is out of range",
		`[{requests: 2000000, per: minute}]`:                 "write from 1 to 1000000",
		`[{requests: 1, per: week}]`:                         "write one of second, minute, hour, day, month",
		`[{requests: 1, per: day, by: ""}]`:                  "or write address or consumer",
		`[{requests: 1, per: day, ipv6Prefix: 8}]`:           "write from 32 to 128",
		`[{requests: 1, per: day, claims: {plan: []}}]`:      "the list is empty",
		`[{requests: 1, per: day}, {requests: 2, per: day}]`: "spec.limits[1]: it counts the same requests in the same period as entry 0",
	} {
		blocktest.Refuses(t, Kind(), text, want)
	}
}

func TestMisspeltKeywordGetsAWarning(t *testing.T) {
	for by, want := range map[string]string{
		"adress":  "write address", //nolint:misspell // the typo is the input
		"Address": "write address", "ip": "write address", "consumers": "write consumer",
		"address": "", "customer": "", "consumerId": "", "org": "",
	} {
		outcome := blocktest.Read(t, Kind(), "[{requests: 1, per: day, by: "+by+"}]")
		got := blocktest.FormatProblems(outcome.Problems)
		if outcome.Invalid || !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("by: %s gives %q, want %q", by, got, want)
		}
	}
}
