package daemon

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"headgate/config"
	"headgate/internal/statefile"
	"headgate/sync/assemble"
	"headgate/sync/stream/relayproc"
)

// newRelay makes the keeper of the stream process.
func (d *daemon) newRelay() *relayproc.Keeper {
	c := relayproc.Config{Dir: d.paths.ProxyDir, File: d.paths.Streams, AccessLog: d.streamLog, Log: d.log.With("component", "relayproc")}
	if d.config.Proxy.Mode == config.Managed {
		c.Managed = &relayproc.Managed{
			Args:   []string{"stream", "run", "--config", os.DevNull, "--runtime-dir", d.config.RuntimeDir, "--state-dir", d.config.StateDir, "--wait-for-daemon"},
			Output: filepath.Join(d.config.RuntimeDir, "stream.out"), StopWithDaemon: d.config.Proxy.StopWithDaemon,
		}
		if w := d.machine.Worker; w.User != "" {
			c.Managed.As = &syscall.Credential{Uid: uint32(w.UID), Gid: uint32(w.GID)}
		}
	}
	return relayproc.New(c)
}

// streamLog lies beside the proxy's access log, if that is a file. It creates the file if somebody has deleted it.
func (d *daemon) streamLog() string {
	path := d.inForce.Load().config.AccessLog.Path
	if path == "" || strings.HasPrefix(path, "/dev/") {
		return ""
	}
	log := filepath.Join(filepath.Dir(path), "stream.log")
	if _, err := os.Lstat(log); err != nil && filepath.Dir(log) == assemble.LogDir && d.config.Proxy.Mode == config.External {
		// The stream process may not create files in this folder. If this fails, that process reports the missing file.
		_ = statefile.WriteExact(log, nil, 0o660)
	}
	return log
}

func (d *daemon) runRelay(ctx context.Context) error {
	if d.private {
		return idle(ctx)
	}
	return d.relay.Run(ctx)
}
