package vipd

import (
	"context"
	"log/slog"
	"os"
	"testing"

	"headgate/sync/assemble"
	"headgate/sync/stream/relay"
)

// The relay is the process that proxies TCP and UDP streams. It counts as lost only if it has run before, no longer responds, and
// streams are still configured, which the existence of the file paths.Streams shows.
func TestRelayCheck(t *testing.T) {
	dir := t.TempDir()
	paths := assemble.Paths{ProxyDir: dir, Streams: dir + "/streams.json"}
	var check relayCheck
	const lost, notLost = true, false
	// expect polls often enough to detect a failure, and checks the result. setupErr is the result of the step that led to this state.
	expect := func(when string, setupErr error, wantLost bool) {
		t.Helper()
		for range maxRelayFailures {
			check.checkOnce(t.Context(), paths)
		}
		if setupErr != nil || check.lost() != wantLost {
			t.Fatalf("%s: lost is %t (%v)", when, check.lost(), setupErr)
		}
	}
	expect("before its first start", os.WriteFile(paths.Streams, nil, 0o600), notLost)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	events := make(chan error, 1) // receives nil when the relay is ready, and later the result of Run
	go func() {
		events <- relay.Run(ctx, relay.Config{Dir: dir, Loops: 1, Ready: func() { events <- nil }, Log: slog.New(slog.DiscardHandler)})
	}()
	expect("while it runs", <-events, notLost)
	stop()
	expect("after its end", <-events, lost)
	expect("without streams", os.Remove(paths.Streams), notLost)
}
