// Command overload is `make bench-overload`. It offers a proxy twice its connection capacity, and measures what the clients of
// another Service notice. It also measures the fairness of the request queue. HAProxy runs the same cases for comparison.
// See docs/performance.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"time"

	"headgate/bench/figure"
	"headgate/bench/stage"
	"headgate/test/overload/flood"
)

// plan says how much is measured.
type plan struct {
	headgate    string
	protocol    flood.Protocol
	workers     []int
	connections int // of the whole host, to clients and backends together

	quiet, flood, haproxyFlood time.Duration
	queuedRequests             int
}

func main() {
	p := plan{
		workers: []int{1, 32}, connections: 8192, queuedRequests: 600,
		quiet: 3 * time.Second, flood: time.Minute, haproxyFlood: 6 * time.Second,
	}
	if stage.Quick() {
		p = plan{
			workers: []int{4}, connections: 2048, queuedRequests: 300,
			quiet: time.Second, flood: 5 * time.Second, haproxyFlood: 2 * time.Second,
		}
	}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-overload", Division: stage.AllShared, Binaries: []stage.Binary{stage.Headgate(&p.headgate)},
		Flags: func(flags *flag.FlagSet) {
			flags.StringVar((*string)(&p.protocol), "protocol", string(flood.HTTP1), "of all clients: http1, tls or http2")
			flags.DurationVar(&p.flood, "flood", p.flood, "`duration` of each overload of headgate")
		},
		Run: stage.Told(&p, measure, report),
	}.Main())
}

// result is the RESULT line. Its first fields are the worst value, or the sum, of headgate's rows.
type result struct {
	NeighbourOKPercent float64 `json:"neighbour_ok_percent"`
	P99Ratio           float64 `json:"neighbour_p99_ratio"`
	Moves              int     `json:"moves"`
	Reloads            int     `json:"reloads"`
	WebSocketsCut      int     `json:"websockets_cut"`

	Floods []floodRow `json:"floods"`
	Queues []queueRow `json:"queues"`
}

func report(ctx context.Context, out io.Writer, p plan, r result) error {
	heading := figure.Heading{
		Command: stage.Command("bench-overload"), Machine: stage.Machine(),
		Versions: stage.Versions(ctx, []string{p.headgate, "version"}, []string{"nginx", "-v"}, []string{"haproxy", "-v"}),
		Notes: []string{
			fmt.Sprintf("%s; each proxy has %d connections and is offered twice that: headgate for %s, HAProxy for %s",
				p.protocol, p.connections, p.flood, p.haproxyFlood),
			"budgets: the neighbour gets 99.9 % and at most twice its quiet p99; no cut WebSocket, VIP move or reload",
		},
	}
	var floods figure.Table
	floods.Row("overload", "proxy", "workers", "neighbour ok %", "p99 ms", "quiet p99 ms", "turned away", "cut", "moves", "reloads")
	r.NeighbourOKPercent = 100
	for _, row := range r.Floods {
		floods.Row(cells(row.Overload, row.Proxy, row.Workers, row.OKPercent, row.P99, row.QuietP99, row.TurnedAway,
			row.WebSocketsCut, row.Moves, row.Reloads)...)
		if row.Proxy == headgateName {
			r.NeighbourOKPercent = min(r.NeighbourOKPercent, row.OKPercent)
			r.P99Ratio = max(r.P99Ratio, figure.Round(row.P99/row.QuietP99, 2))
			r.Moves += row.Moves
			r.Reloads += row.Reloads
			r.WebSocketsCut += row.WebSocketsCut
		}
	}
	floods.Row()
	var queues figure.Table
	queues.Row("queue", "workers", "requests", "served", "fewest a client", "most a client", "peak at the pod")
	for _, row := range r.Queues {
		queues.Row(cells(row.Proxy, row.Workers, p.queuedRequests, row.Served, row.Fewest, row.Most, row.Peak)...)
	}
	queues.Row()
	return errors.Join(heading.Write(out), floods.Write(out), queues.Write(out), figure.Result(out, r))
}

func cells(values ...any) []string {
	var texts []string
	for _, value := range values {
		texts = append(texts, fmt.Sprint(value))
	}
	return texts
}
