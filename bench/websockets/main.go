// Command websockets implements `make bench-websockets`. It measures the memory that the nginx workers need for 100,000 idle
// WebSockets. It varies TLS, the buffer size, and the size of the message that each WebSocket has carried. See docs/performance.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strings"

	"headgate/bench/figure"
	"headgate/bench/stage"
)

// options holds the settings of a benchmark run. The flags in main describe them.
type plan struct {
	headgate string
	sockets  int
	only     string
}

func main() {
	// The benchmark starts copies of itself that hold the connections.
	if len(os.Args) == 3 && os.Args[1] == holdCommand {
		_, _ = fmt.Fprintln(os.Stderr, hold(context.Background(), os.Args[2])) //nolint:forbidigo // the root context
		return
	}
	p := plan{sockets: 100_000}
	if stage.Quick() {
		p.sockets = 2000
	}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-websockets", Division: stage.AllShared, Binaries: []stage.Binary{stage.Headgate(&p.headgate)},
		Flags: func(flags *flag.FlagSet) {
			flags.IntVar(&p.sockets, "sockets", p.sockets, "`number` of WebSockets")
			flags.StringVar(&p.only, "only", "", "measure only the rows whose key has this `text`")
		},
		Run: stage.Told(&p, measure, report),
	}.Main())
}

// testCase is one combination of settings. Its exported fields are the result.
type row struct {
	scheme  string // "ws" or "wss"
	message int    // sent once in each direction before the WebSocket goes idle
	small   bool   // 4 KiB, as in ingress-nginx

	Sockets int     `json:"sockets"`
	MiB     float64 `json:"mib"`
	KiBEach float64 `json:"kib_each"`
}

func (r *row) key() string {
	buffer := "default"
	if r.small {
		buffer = "4k"
	}
	return fmt.Sprintf("%s_%d_bytes_%s", r.scheme, r.message, buffer)
}

func measure(ctx context.Context, _ *stage.Stage, p plan) ([]*row, error) {
	var rows []*row
	for _, scheme := range []string{"ws", "wss"} {
		for _, message := range []int{100, 64 << 10} {
			for _, small := range []bool{false, true} {
				r := &row{scheme: scheme, message: message, small: small, Sockets: p.sockets}
				if !strings.Contains(r.key(), p.only) {
					continue
				}
				if err := r.measure(ctx, p.headgate); err != nil {
					return nil, fmt.Errorf("%s: %w", r.key(), err)
				}
				rows = append(rows, r)
			}
		}
	}
	return rows, nil
}

func report(ctx context.Context, out io.Writer, p plan, rows []*row) error {
	heading := figure.Heading{
		Command: stage.Command("bench-websockets"), Machine: stage.Machine(),
		Versions: stage.Versions(ctx, []string{p.headgate, "version"}, []string{"nginx", "-v"}),
		Notes:    []string{"growth of the private memory of all workers, without the kernel's sockets; 4k: proxy-buffer-size and tls.bufferSize"},
	}
	var table figure.Table
	table.Row("scheme, largest message, buffers", "WebSockets", "MiB", "KiB each")
	result := map[string]*row{}
	for _, r := range rows {
		table.Row(r.key(), fmt.Sprint(r.Sockets), fmt.Sprint(r.MiB), fmt.Sprint(r.KiBEach))
		result[r.key()] = r
	}
	table.Row()
	return errors.Join(heading.Write(out), table.Write(out), figure.Result(out, result))
}
