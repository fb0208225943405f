package main

import (
	"math"
	"slices"
	"testing"
	"time"
)

func TestVisitsDependOnlyOnTheSeedAndHaveTheStatedLoad(t *testing.T) {
	const period = 5 * time.Minute
	withoutCrawlers := func(visits []visit) []visit {
		return slices.DeleteFunc(visits, func(v visit) bool { return v.role == crawler })
	}
	people := withoutCrawlers(kinds()[0].visits(1, period))
	for _, k := range kinds() {
		visits := k.visits(1, period)
		if !slices.Equal(visits, k.visits(1, period)) || slices.Equal(visits, k.visits(2, period)) {
			t.Errorf("%s: the visits must be equal for one seed, and differ for another", k.key)
		}
		pages := 0
		for _, v := range visits {
			pages += v.pages
		}
		if load := float64(pages) / (headStart + period + patience).Seconds() / capacity; math.Abs(load-3) > 0.15 {
			t.Errorf("%s asks for %.2f times the capacity, want 3", k.key, load)
		}
		if !slices.Equal(withoutCrawlers(visits), people) {
			t.Errorf("%s meets other people than %s", k.key, kinds()[0].key)
		}
	}
}

func TestFailedPagesCountAgainstTheBudgets(t *testing.T) {
	quick, failed := attempt{served: true, took: time.Second}, attempt{took: patience}
	got := summarize([]*site{
		{attempts: map[role][]attempt{returning: {quick}, newcomer: {quick, failed}, program: {quick}}},
		{attempts: map[role][]attempt{returning: {quick}, newcomer: {failed}, program: {quick}}},
	})
	want := []string{"60.00, MISSED", "100.00", "0.50", "5.00, MISSED"}
	if cells := judge(got, outcome{Returning: 2, New: 2}); !slices.Equal(cells, want) {
		t.Errorf("got the verdicts %q for %+v, want %q", cells, got, want)
	}
}
