// Command l4 is `make bench-l4`: what TCP services cost in the kernel and in the stream process, beside other proxies; how many
// flows survive the death of their host; and how fast a change reaches the kernel. See docs/performance.md.
package main

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"os"

	"headgate/bench/figure"
	"headgate/bench/stage"
)

// bench is what the parts share.
type bench struct {
	headgate string
	stage    *stage.Stage
	out      io.Writer
	// result is the RESULT line. Each part adds its keys.
	result map[string]any
}

// part measures one thing and prints its figures.
type part struct {
	name string
	run  func(context.Context, *bench) error
}

func parts() []part {
	return []part{{"cpu", measureCPU}, {"flows", measureFlows}, {"updates", measureUpdates}}
}

func main() {
	if len(os.Args) == 4 && os.Args[1] == spliceCommand {
		_, _ = fmt.Fprintln(os.Stderr, goSplice(netip.MustParseAddrPort(os.Args[2]), netip.MustParseAddrPort(os.Args[3])))
		return
	}
	b := &bench{result: map[string]any{}}
	os.Exit(stage.Program{ //nolint:forbidigo // main exits
		Name: "bench-l4", Division: stage.AllShared, Binaries: []stage.Binary{stage.Headgate(&b.headgate)}, Run: b.run,
	}.Main())
}

// run runs all parts, or the one that the variable PART names.
func (b *bench) run(ctx context.Context, s *stage.Stage, out io.Writer) error {
	b.stage, b.out = s, out
	heading := figure.Heading{
		Command: stage.Command("bench-l4"), Machine: stage.Machine(),
		Versions: stage.Versions(ctx, []string{b.headgate, "version"}, []string{"nginx", "-v"}, []string{"haproxy", "-v"}),
	}
	if err := heading.Write(out); err != nil {
		return err
	}
	for _, p := range parts() {
		if only := os.Getenv("PART"); only != "" && only != p.name {
			continue
		}
		if err := p.run(ctx, b); err != nil {
			return fmt.Errorf("%s: %w", p.name, err)
		}
	}
	return figure.Result(out, b.result)
}
