package main

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"headgate/bench/edge"
)

// histogramSum returns the sum of all durations in one of the daemon's Prometheus histograms. Callers use it as an upper bound for the
// initial build or push, which makes up almost the whole sum right after the daemon has started.
func histogramSum(ctx context.Context, gateway *edge.Gateway, name string) (time.Duration, error) {
	text, err := gateway.Scraper.Scrape(ctx)
	if err != nil {
		return 0, err
	}
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(bytes.NewReader(text))
	if err != nil {
		return 0, fmt.Errorf("read metrics: %w", err)
	}
	family := families[name]
	if family == nil || len(family.GetMetric()) == 0 {
		return 0, fmt.Errorf("the daemon has no metric %s", name)
	}
	seconds := family.GetMetric()[0].GetHistogram().GetSampleSum()
	return time.Duration(seconds * float64(time.Second)), nil
}
