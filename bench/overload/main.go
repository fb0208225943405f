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
	"headgate/test/kit/flood"
)

// plan says how much is measured.
type plan struct {
	headgate    string
	protocols   []flood.Protocol
	proxies     []string
	workers     []int
	connections int // of the whole host, to clients and backends together
	// arrivals is how many connections a flood asks for each second. The benchmark is about connections, so this must leave CPU time
	// to spare: the clients share the machine with the proxy, and both pay for each TLS handshake.
	arrivals int

	// The durations of the measurements. That of a flood starts when all its clients have arrived.
	quiet, flood, haproxyFlood time.Duration
	queuedRequests             int
}

func main() {
	p := plan{
		workers: []int{1, 32}, connections: 4096, queuedRequests: 600,
		quiet: 10 * time.Second, flood: time.Minute, haproxyFlood: 3 * time.Second,
	}
	if stage.Quick() {
		p = plan{
			workers: []int{4}, connections: 1024, queuedRequests: 300,
			quiet: 3 * time.Second, flood: 3 * time.Second, haproxyFlood: time.Second,
		}
	}
	p.protocols = []flood.Protocol{flood.HTTP1, flood.TLS, flood.HTTP2}
	p.proxies = []string{headgateName, haproxyName, tunedHAProxyName}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-overload", Division: stage.AllShared, Binaries: []stage.Binary{stage.Headgate(&p.headgate)},
		Flags: func(flags *flag.FlagSet) {
			flags.Func("protocol", "measure only http1, tls or http2", keepOnly(&p.protocols))
			flags.Func("proxy", "measure only this proxy, such as headgate", keepOnly(&p.proxies))
			flags.Func("workers", "measure only this number of workers", keepOnly(&p.workers))
			flags.IntVar(&p.connections, "connections", p.connections, "capacity of each proxy")
			flags.IntVar(&p.arrivals, "arrivals", 512, "connections that a flood asks for each second; three times as many without TLS")
			flags.DurationVar(&p.flood, "flood", p.flood, "`duration` of each overload of headgate")
		},
		Run: func(ctx context.Context, _ *stage.Stage, out io.Writer) error {
			r, err := measure(ctx, p)
			if len(r.Floods) == 0 {
				return err
			}
			return errors.Join(err, report(ctx, out, p, r)) // a case that has failed does not discard the others
		},
	}.Main())
}

// keepOnly makes a flag that reduces a list to one of its entries.
func keepOnly[T any](list *[]T) func(string) error {
	return func(text string) error {
		for _, entry := range *list {
			if fmt.Sprint(entry) == text {
				*list = []T{entry}
				return nil
			}
		}
		return fmt.Errorf("use one of %v", *list)
	}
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
			fmt.Sprintf("each proxy has %d connections and is offered twice that, at %d a second with TLS: headgate for %s, HAProxy for %s",
				p.connections, p.arrivals, p.flood, p.haproxyFlood),
			"budgets: the neighbour gets 99.9 % and at most twice its quiet p99; no cut WebSocket, VIP move or reload",
		},
	}
	var floods figure.Table
	floods.Row("protocol", "overload", "proxy", "workers", "neighbour ok %", "p99 ms", "quiet p99 ms",
		"CPU %", "turned away", "cut", "moves", "reloads")
	r.NeighbourOKPercent = 100
	for _, row := range r.Floods {
		floods.Row(cells(row.Protocol, row.Overload, row.Proxy, row.Workers, row.OKPercent, row.P99, row.QuietP99,
			row.CPUPercent, row.TurnedAway, row.WebSocketsCut, row.Moves, row.Reloads)...)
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
