// Command propagation is `make bench-propagation`: how long a change in a real API server takes until every
// worker of the proxy serves it, for a changed endpoint and for a new Ingress, at 3,000 and at 10,000 routes,
// and what it costs in reloads and errors. With -gateway it is `make bench-gateway`, and with -policies
// `make bench-policies`. See docs/performance.md.
//
// The clock starts before the write is sent to the API server and stops when the last worker has answered a
// request by the new state, over a connection that is known to be that worker's. So the figure holds the API
// server's own work, too; how long its answer took is shown beside it.
package main

import (
	"context"
	"flag"
	"io"
	"os"

	"headgate/bench/stage"
)

// plan is how much is measured.
type plan struct {
	headgate, testcluster string
	events                int // of each kind at each size
	sizes                 []int
	seed                  uint64
	gateway               gatewayPlan
	policyCRD             string // a file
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
