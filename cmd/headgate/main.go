// Command headgate is the edge gateway: the daemon and the tools around it. It parses flags, calls the other packages and prints
// their results. Each subcommand is a file.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"
)

//go:generate go test ../../sync/config -run TestDescriptionsMatchTheComments -update
//go:generate go run . dev docs --out ../../docs/reference
//go:generate go run . dev api --openapi ../../docs/reference/openapi.json --typescript ../../web/src/api.gen.ts
//go:generate go run . rbac --config /dev/null --out ../../packaging/rbac.yaml

// version is set by the linker.
var version = "unknown"

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second Ctrl-C exits at once
	os.Exit(execute(ctx, os.Args[1:], os.Stdout, os.Stderr))
}
