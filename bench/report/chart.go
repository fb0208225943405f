package main

import (
	"cmp"
	"errors"
	"math"
	"slices"
)

// The dimensions of the bar chart in docs/performance.md, in pixels.
const (
	longestBar  = 420
	barDistance = 34
)

// bar is one proxy in the chart.
type bar struct {
	Label string
	// Cost is the proxy's CPU time per request in the web site benchmark, divided by headgate's.
	Cost     float64
	Y, Width int
}

// bars returns a bar for headgate and for each measured competitor, sorted by increasing cost.
func (all results) bars() ([]bar, error) {
	bars := []bar{{Label: "headgate", Cost: 1}}
	for _, rival := range []struct {
		row, program string // key in the benchmark's results; name of the proxy
		position     int    // selects a version if the benchmark used several of this proxy
	}{
		{row: "site_nginx", program: "nginx"},
		{row: "site_haproxy", program: "HAProxy"},
		{row: "site_haproxy3", program: "HAProxy", position: 1},
		{row: "site_traefik", program: "Traefik"},
		{row: "site_caddy", program: "Caddy"},
	} {
		// The benchmark reports headgate's time divided by the other proxy's, or NaN if it did not measure that proxy.
		ratio, valueErr := all.value("site." + rival.row + ".median")
		version, versionErr := all.version("site", rival.program, rival.position)
		if err := errors.Join(valueErr, versionErr); err != nil {
			return nil, err
		}
		if !math.IsNaN(ratio) {
			bars = append(bars, bar{Label: "tuned " + rival.program + " " + version, Cost: 1 / ratio})
		}
	}
	slices.SortStableFunc(bars, func(a, b bar) int { return cmp.Compare(a.Cost, b.Cost) })
	highestCost := bars[len(bars)-1].Cost
	for i := range bars {
		bars[i].Y = i * barDistance
		bars[i].Width = int(math.Round(longestBar * bars[i].Cost / highestCost))
	}
	return bars, nil
}
