package doctor

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"headgate/config"
	"headgate/sync/assemble"
	"headgate/sync/stream/relay"
)

// streamProcess looks at the stream process, if the daemon has stored streams for it.
func (r *run) streamProcess(ctx context.Context) {
	paths := assemble.PathsOf(r.Config)
	if _, err := os.Stat(paths.Streams); err != nil {
		return
	}
	fix := "journalctl -u headgate-stream; systemctl restart headgate-stream"
	if r.Config.Proxy.Mode == config.Managed {
		fix = "start the daemon; if it runs, read " + filepath.Join(r.Config.RuntimeDir, "stream.out")
	}
	status, err := relay.Ask(ctx, paths.ProxyDir)
	switch {
	case errors.Is(err, os.ErrPermission):
		r.warn("run this as root", "this user may not ask the stream process")
	case relay.Absent(err):
		r.fail(fix, "the stream process does not run: TLS passthrough, TLSRoutes, and services with the PROXY protocol, retries or an access log, are not served")
	case err != nil:
		r.fail(fix, "the stream process does not answer: %v", err)
	default:
		r.ok("the stream process runs (PID %d); streams: %d", status.PID, len(status.Streams))
	}
	for _, s := range status.Streams {
		if s.Error != "" { // costs that stream alone
			r.warn(s.Error, "%s of %s %s/%s is not served", s.Place(), s.Kind, s.Namespace, s.Name)
		}
	}
}
