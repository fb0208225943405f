package vipd

import (
	"context"
	"log/slog"
	"os"
	"testing"

	"headgate/sync/assemble"
	"headgate/sync/stream/relay"
)

func TestRelayCheck(t *testing.T) {
	dir := t.TempDir()
	paths := assemble.Paths{ProxyDir: dir, Streams: dir + "/streams.json"}
	var check relayCheck
	expect := func(when string, err error, lost bool) {
		t.Helper()
		for range relayFailures {
			check.look(t.Context(), paths)
		}
		if err != nil || check.lost() != lost {
			t.Fatalf("%s: lost is %t (%v)", when, check.lost(), err)
		}
	}
	expect("before its first start", os.WriteFile(paths.Streams, nil, 0o600), false)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	news := make(chan error, 1)
	go func() {
		news <- relay.Run(ctx, relay.Config{Dir: dir, Loops: 1, Ready: func() { news <- nil }, Log: slog.New(slog.DiscardHandler)})
	}()
	expect("while it runs", <-news, false)
	stop()
	expect("after its end", <-news, true)
	expect("without streams", os.Remove(paths.Streams), false)
}
