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

// longest gives an upper bound of the longest observation of one of the daemon's histograms: their sum, which one
// observation makes up nearly alone after a start.
func longest(ctx context.Context, g *edge.Gateway, name string) (time.Duration, error) {
	text, err := g.Scraper.Scrape(ctx)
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
