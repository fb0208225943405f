package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"

	"headgate/bench/figure"
	"headgate/bench/stage"
)

// gatewayResult is printed as JSON on the last line of `make bench-gateway`, which times changes to HTTPRoutes.
// Changed and API are keyed by the layout of the routes: "own_hosts" (one hostname per route) or "one_host".
type gatewayResult struct {
	Routes   int                      `json:"routes"`
	Changed  map[string]percentiles   `json:"changed_ms"`    // from the write until all nginx workers serve the change
	API      map[string]percentiles   `json:"api_answer_ms"` // from the write until the API server responds
	Churned  int                      `json:"attached_and_detached"`
	Requests int64                    `json:"requests"`
	Reloads  uint64                   `json:"reloads"`
	Errors   int                      `json:"errors"`
	CPU      map[string]figure.Spread `json:"cpu_to_ingress,omitempty"` // CPU time per request, relative to Ingresses
}

func reportGateway(ctx context.Context, out io.Writer, p plan, all []layoutFigures) error {
	heading := figure.Heading{
		Command: stage.Command("bench-gateway"), Machine: stage.Machine(), Versions: stage.Versions(ctx, []string{p.headgate, "version"}, []string{"nginx", "-v"}),
		Notes: []string{
			"from before the write to a real kube-apiserver (with etcd, on this machine) until the last worker served it, asked every ms",
			fmt.Sprintf("HTTPRoutes with one rule; %d requests a second beside changes, %d while routes come and go; no status is written", steadyRate, churnRate),
		},
	}
	r := gatewayResult{Routes: p.gateway.routes, Churned: p.gateway.churned, Changed: map[string]percentiles{}, API: map[string]percentiles{}}
	var table figure.Table
	table.Row("routes", "changed route", "min ms", "p50", "p99", "max", "API answer p50", "after it p50/p99", "budget", "events", "errors")
	var lines string
	for _, f := range all {
		table.Row(row(r.Routes, f.what, f.changed)...)
		r.Changed[f.key], r.API[f.key] = of(f.changed.served), of(f.changed.api)
		r.Requests, r.Reloads, r.Errors = r.Requests+f.requests, r.Reloads+f.reloads, r.Errors+f.changed.errors+int(f.failed)
		lines += fmt.Sprintf("\n%s: %d more attached in %.1f s and detached in %.1f s; %d reloads, %d requests of which %d failed",
			f.what, r.Churned, f.attach.Seconds(), f.detach.Seconds(), f.reloads, f.requests, f.failed)
		if f.first != nil {
			lines += fmt.Sprintf("; first error: %v", f.first)
		}
	}
	if err := errors.Join(r.addCPU(out, p.gateway.cpu), heading.Write(out), table.Write(out)); err != nil {
		return err
	}
	_, err := io.WriteString(out, lines+"\n\n")
	return errors.Join(err, figure.Result(out, r))
}

// includeCPUReport copies the table from the saved output of `bench-cpu -gateway`, and adds its numbers to r.
// That benchmark has to run as a separate program, because it assigns the CPU cores differently.
func (r *gatewayResult) addCPU(out io.Writer, file string) error {
	if file == "" {
		return nil
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return fmt.Errorf("read the output of bench-cpu: %w", err)
	}
	table, last, _ := bytes.Cut(text, []byte("RESULT "))
	var cpu struct{ Features map[string]figure.Spread }
	if err := json.Unmarshal(last, &cpu); err != nil {
		return fmt.Errorf("read the result in %s: %w", file, err)
	}
	r.CPU = cpu.Features
	_, err = out.Write(table)
	return err
}
