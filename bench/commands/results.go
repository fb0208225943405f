package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"time"

	"headgate/bench/figure"
)

const (
	// linearBudget is the most that ten times the routes may multiply the CPU time by.
	linearBudget = 12
	noBudget     = 0
	// A row that has grown by hopeless times its budget would take very long at the next size.
	hopeless = 3
)

// row holds the CPU times of one operation on one shape of site, from the smallest site to the largest.
type row struct {
	Name   string    `json:"name"`
	Sizes  []int     `json:"sizes"`
	CPUMs  []float64 `json:"cpu_ms"`
	Budget float64   `json:"budget"` // for the growth from one size to the next
	// Failed means that the next size could not be measured.
	Failed bool `json:"failed,omitempty"`
}

// The growth of a very short operation is noise, so each time counts as at least a millisecond.
func (r *row) growth() (worst float64) {
	for i := 1; i < len(r.CPUMs); i++ {
		worst = max(worst, max(r.CPUMs[i], 1)/max(r.CPUMs[i-1], 1))
	}
	return figure.Round(worst, 1)
}

type results struct {
	only     *regexp.Regexp
	progress io.Writer
	rows     []*row
	errs     []error
	swept    []byte // see evictCPUCaches
}

func (r *results) wants(name string) bool { return r.only.MatchString(name) }

func (r *results) fail(name string, size int, err error) {
	err = fmt.Errorf("%s, at a size of %d: %w", name, size, err)
	r.errs = append(r.errs, err)
	_, _ = fmt.Fprintln(r.progress, err)
}

// sample adds the CPU time of operation to the row with this name, unless -only excludes it. An error ends only that row.
func (r *results) sample(ctx context.Context, name string, size int, budget float64, operation func() (time.Duration, error)) {
	if !r.wants(name) || ctx.Err() != nil {
		return
	}
	at := slices.IndexFunc(r.rows, func(other *row) bool { return other.Name == name })
	if at < 0 {
		at = len(r.rows)
		r.rows = append(r.rows, &row{Name: name, Budget: budget})
	}
	row := r.rows[at]
	if row.Failed {
		return
	}
	spent, err := time.Duration(0), errors.New("skipped, because the smaller sizes are far over the budget")
	if budget == noBudget || row.growth() <= hopeless*budget {
		spent, err = r.leastOf(operation)
	}
	if err != nil {
		row.Failed = true
		r.fail(name, size, err)
		return
	}
	row.Sizes, row.CPUMs = append(row.Sizes, size), append(row.CPUMs, figure.Milliseconds(spent))
	_, _ = fmt.Fprintf(r.progress, "%s, at a size of %d: %.1f ms\n", name, size, figure.Milliseconds(spent))
}

// leastOf repeats a short operation. The least time counts, because the daemon's garbage collection and its background work add to some
// runs only, and would decide the growth by chance.
func (r *results) leastOf(operation func() (time.Duration, error)) (time.Duration, error) {
	const (
		fewRuns, manyRuns   = 3, 9
		shortTime, longTime = 200 * time.Millisecond, time.Second // of all runs together
	)
	var times []time.Duration
	var total time.Duration
	for len(times) < fewRuns && total < longTime || len(times) < manyRuns && total < shortTime {
		r.evictCPUCaches()
		spent, err := operation()
		if err != nil {
			return 0, err
		}
		times = append(times, spent)
		total += spent
	}
	return slices.Min(times), nil
}

// evictCPUCaches gives each run the cold caches of a single command. Otherwise, the previous run leaves a small site in the caches, but not
// a large one, and a linear scan seems to grow by half as much again.
func (r *results) evictCPUCaches() {
	const sweptBytes, lineBytes = 128 << 20, 64 // more than the last-level cache of most CPUs
	if r.swept == nil {
		r.swept = make([]byte, sweptBytes)
	}
	for i := 0; i < sweptBytes; i += lineBytes {
		r.swept[i]++
	}
}

func (r *results) writeTable(out io.Writer) error {
	var table figure.Table
	table.Row("shape/operation", "sizes", "CPU ms", "growth", "budget")
	for _, row := range r.rows {
		budget := fmt.Sprint(row.Budget)
		if row.Budget == noBudget {
			budget = "none"
		} else if row.growth() > row.Budget {
			budget += " MISSED"
		}
		if row.Failed {
			budget += " FAILED"
		}
		table.Row(row.Name, fmt.Sprint(row.Sizes), fmt.Sprintf("%.1f", row.CPUMs), fmt.Sprint(row.growth()), budget)
	}
	return table.Write(out)
}
