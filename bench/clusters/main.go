// Command clusters is `make bench-clusters`. It replaces one cluster with another under load, and reports failed requests, reloads of
// nginx, the accuracy of a shift, and how long GETs fail after a whole cluster has died. See docs/further-measurements.md.
package main

import (
	"context"
	"os"
	"testing"
	"time"

	"headgate/bench/stage"
	"headgate/test/kit/replacement"
)

func main() {
	// The outage outlasts the budget for a failover, so that a late failure is seen.
	config := replacement.Config{Faults: true, Failovers: 3, Outage: 15 * time.Second}
	if stage.Quick() {
		config = replacement.Config{Failovers: 1}
	}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-clusters", Division: stage.AllShared, Binaries: []stage.Binary{stage.Headgate(&config.Headgate)},
		Run: stage.Told(&config, measure, report),
	}.Main())
}

func measure(ctx context.Context, _ *stage.Stage, config replacement.Config) (result replacement.Result, err error) {
	err = stage.Within(ctx, func(t testing.TB) { result = replacement.Run(t, config) })
	return result, err
}
