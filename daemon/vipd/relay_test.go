package vipd

import (
	"context"
	"log/slog"
	"os"
	"testing"

	"headgate/sync/assemble"
	"headgate/sync/stream/relay"
)

// relayCheck watches the stream process (package relay), which proxies TCP and UDP streams. That process counts as lost only if it has run
// before, has stopped responding, and is still needed. It is needed as long as the file paths.Streams exists.
func TestRelayCheck(t *testing.T) {
	dir := t.TempDir()
	paths := assemble.Paths{ProxyDir: dir, Streams: dir + "/streams.json"}
	var check relayCheck
	const lost, notLost = true, false
	// expect polls often enough to detect a failure, and checks the result. Its argument setupErr is the error of the step that has set up the
	// state, and must be nil.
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
