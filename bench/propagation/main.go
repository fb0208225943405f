// Command propagation implements `make bench-propagation`. It measures how long it takes until all nginx workers serve a change that
// was written to a real API server. It times endpoint changes and new Ingresses, with 3,000 and with 10,000 routes, and counts reloads
// and errors. With -gateway it implements `make bench-gateway`, and with -policies `make bench-policies`. See docs/performance.md.
//
// The clock starts just before the write, and stops when the last worker's response reflects the change. The benchmark has a dedicated
// connection to each worker for that. The time includes the API server's own work, so the report also shows that part separately.
package main

import (
	"context"
	"flag"
	"io"
	"os"

	"headgate/bench/stage"
)

// options holds the settings of a benchmark run.
type plan struct {
	headgate, testcluster string // paths of the binaries
	events                int    // number of timed changes, per kind of change and size
	sizes                 []int  // numbers of routes to measure with
	seed                  uint64
	gateway               gatewayPlan
	policyCRD             string // path of the file with the EdgePolicy CRD
}

func main() {
	p := plan{events: 300, sizes: []int{3000, 10000}, seed: 1, gateway: gatewayPlan{routes: 5000, churned: 1000}}
	if stage.Quick() {
		p.events, p.gateway.routes, p.gateway.churned = 40, 1000, 200
	}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-propagation", Division: stage.AllShared,
		Binaries: []stage.Binary{stage.Headgate(&p.headgate), stage.Testcluster(&p.testcluster)},
		Flags: func(flags *flag.FlagSet) {
			flags.IntVar(&p.events, "events", p.events, "events of each kind at each size")
			flags.StringVar(&p.gateway.crds, "gateway", "", "measure HTTPRoutes, with the CRDs of this `folder`")
			flags.StringVar(&p.policyCRD, "policies", "", "measure EdgePolicies, with the CRD in this `file`")
			flags.IntVar(&p.gateway.routes, "routes", p.gateway.routes, "with -gateway: how many")
			flags.StringVar(&p.gateway.cpu, "cpu", "", "with -gateway: a `file` with the output of bench-cpu -gateway, for the report")
		},
		Run: func(ctx context.Context, s *stage.Stage, out io.Writer) error {
			if p.gateway.crds != "" {
				return stage.Told(&p, measureGateway, reportGateway)(ctx, s, out)
			}
			if p.policyCRD != "" {
				return stage.Told(&p, measurePolicies, reportPolicies)(ctx, s, out)
			}
			return stage.Told(&p, measure, report)(ctx, s, out)
		},
	}.Main())
}
