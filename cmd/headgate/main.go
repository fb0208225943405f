// Command headgate is the edge gateway: the daemon and the tools around it. It parses flags, calls the other packages and prints
// their results. Each subcommand is a file.
package main

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"headgate/sync/source/kubewatch"
)

//go:generate go test ../../config -run TestDescriptionsMatchTheComments -update
//go:generate go run . dev docs --out ../../docs/reference
//go:generate go run . dev api --openapi ../../docs/reference/openapi.json --typescript ../../web/src/api.gen.ts
//go:generate go run . rbac --config /dev/null --out ../../packaging/rbac.yaml

// version is set by the linker.
var version = "unknown"

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second Ctrl-C exits at once
	// client-go would print its own lines between a command's output. Commands that have a log route them there instead.
	kubewatch.RouteKlog(slog.New(slog.DiscardHandler))
	os.Exit(execute(ctx, os.Args[1:], os.Stdout, os.Stderr))
}
