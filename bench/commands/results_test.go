package main

import (
	"errors"
	"io"
	"regexp"
	"strings"
	"testing"
	"time"
)

func TestAFailedOrHopelessRowEndsOnlyItself(t *testing.T) {
	r := &results{only: regexp.MustCompile(""), progress: io.Discard}
	for _, size := range []int{1, 10, 100} {
		r.sample(t.Context(), "broken", size, linearBudget, func() (time.Duration, error) { return 0, errors.New("no") })
		linear := time.Duration(size) * time.Second
		r.sample(t.Context(), "quadratic", size, linearBudget, func() (time.Duration, error) { return time.Duration(size) * linear, nil })
		r.sample(t.Context(), "linear", size, linearBudget, func() (time.Duration, error) { return linear, nil })
	}
	var table strings.Builder
	if err := r.writeTable(&table); err != nil {
		t.Fatal(err)
	}
	const want = "broken [] [] 0 12 FAILED quadratic [1 10] [1000.0 100000.0] 100 12 MISSED FAILED " +
		"linear [1 10 100] [1000.0 10000.0 100000.0] 10 12"
	if got := strings.Join(strings.Fields(table.String()), " "); !strings.HasSuffix(got, want) || len(r.errs) != 2 {
		t.Errorf("got the errors %v and the table\n%s", r.errs, &table)
	}
}
