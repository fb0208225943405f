package doctor

import (
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"testing"

	"headgate/config"
	"headgate/sync/assemble"
	"headgate/sync/stream/relay"
)

// The stream process (headgate-stream) relays the TCP and UDP ports that are listed in its table file. The check must report when that
// process is needed but does not run, and when it cannot open a port.
func TestStreamProcess(t *testing.T) {
	c := config.Default()
	c.StateDir, c.RuntimeDir = t.TempDir(), t.TempDir()
	paths := assemble.PathsOf(c)
	// checkAfter takes the error of a setup step, which must be nil. It runs the check, and expects want in the printed findings.
	expect := func(err error, want string) {
		t.Helper()
		r := start(Subject{Config: c})
		r.streamProcess(t.Context())
		if got := fmt.Sprint(r.lines); err != nil || !strings.Contains(got, want) {
			t.Fatalf("got %s (%v), want %q", got, err, want)
		}
	}
	// Without a table, the process is not needed, and the list of findings is empty.
	expect(os.Mkdir(paths.ProxyDir, 0o700), "[]")
	// Occupy a port and put it into the table. The stream process is now needed, but does not run.
	holder, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = holder.Close() }()
	table := fmt.Appendf(nil, `{"streams": [{"kind": "Service", "namespace": "shop", "name": "db", "transport": "tcp", "address": %q}]}`, holder.Addr())
	expect(os.WriteFile(paths.Streams, table, 0o600), "systemctl restart headgate-stream")

	// Start the relay, which cannot open the occupied port. The channel receives nil when the relay is ready, and its result when it ends.
	news := make(chan error, 1)
	go func() {
		defer close(news)
		news <- relay.Run(t.Context(), relay.Config{Dir: paths.ProxyDir, TableFile: paths.Streams, Loops: 1, Ready: func() { news <- nil }, Log: slog.New(slog.DiscardHandler)})
	}()
	t.Cleanup(func() { <-news })
	expect(<-news, "of Service shop/db is not served another process uses the port")
}
