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
func (dp *dataPlane) newRelay() *relayproc.Keeper {
	c := relayproc.Config{
		Dir: dp.env.paths.ProxyDir, File: dp.env.paths.Streams, AccessLog: dp.streamLog, Log: dp.env.log.With("component", "relayproc"),
	}
	if dp.env.config.Proxy.Mode == config.Managed {
		c.Managed = &relayproc.Managed{
			Args: []string{
				"stream", "run", "--config", os.DevNull,
				"--runtime-dir", dp.env.config.RuntimeDir, "--state-dir", dp.env.config.StateDir, "--wait-for-daemon",
			},
			Output: filepath.Join(dp.env.config.RuntimeDir, "stream.out"), StopWithDaemon: dp.env.config.Proxy.StopWithDaemon,
		}
		if w := dp.env.machine.Worker; w.User != "" {
			c.Managed.As = &syscall.Credential{Uid: uint32(w.UID), Gid: uint32(w.GID)}
		}
	}
	return relayproc.New(c)
}

// streamLog lies beside the proxy's access log, if that is a file. It creates the file if somebody has deleted it.
func (dp *dataPlane) streamLog() string {
	path := dp.env.inForce.Load().config.AccessLog.Path
	if path == "" || strings.HasPrefix(path, "/dev/") {
		return ""
	}
	log := filepath.Join(filepath.Dir(path), "stream.log")
	if _, err := os.Lstat(log); err != nil && filepath.Dir(log) == assemble.LogDir && dp.env.config.Proxy.Mode == config.External {
		// The stream process may not create files in this folder. If this fails, that process reports the missing file.
		_ = statefile.WriteExact(log, nil, 0o660)
	}
	return log
}

func (dp *dataPlane) runRelay(ctx context.Context) error {
	if dp.env.private {
		return idle(ctx)
	}
	return dp.relay.Run(ctx)
}
