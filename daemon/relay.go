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

// newRelay returns the supervisor of the stream process (headgate-stream), also called the relay. It is the user-space proxy for TCP
// and TLS passthrough. In managed mode, the daemon starts that process itself. Otherwise systemd does.
func (dp *dataPlane) newRelay() *relayproc.Supervisor {
	c := relayproc.Config{
		Dir:       dp.env.paths.ProxyDir, // holds the sockets of the process
		File:      dp.env.paths.Streams,  // stores the table of streams, so that the process can start without the daemon
		AccessLog: dp.streamLogPath,
		Log:       dp.env.log.With("component", "relayproc"),
	}
	if dp.env.config.Proxy.Mode == config.Managed {
		c.Managed = &relayproc.Managed{
			// The process reads no configuration file, because the flags give it the two folders that it needs.
			Args: []string{
				"stream", "run", "--config", os.DevNull,
				"--runtime-dir", dp.env.config.RuntimeDir, "--state-dir", dp.env.config.StateDir, "--wait-for-daemon",
			},
			LogPath: filepath.Join(dp.env.config.RuntimeDir, "stream.out"), StopWithDaemon: dp.env.config.Proxy.StopWithDaemon,
		}
		if w := dp.env.machine.Worker; w.User != "" { // Run it as the same user as nginx's workers.
			c.Managed.RunAs = &syscall.Credential{Uid: uint32(w.UID), Gid: uint32(w.GID)}
		}
	}
	return relayproc.New(c)
}

// streamLogPath returns the path of the stream process's access log, in the same folder as nginx's access log.
// It returns "" if nginx does not log to a file. If the log belongs in the folder that headgate's package has set up (assemble.LogDir), and
// does not exist yet, this function creates it.
func (dp *dataPlane) streamLogPath() string {
	nginxLog := dp.env.active.Load().config.AccessLog.Path // from the current configuration, which a reload may have replaced
	if nginxLog == "" || strings.HasPrefix(nginxLog, "/dev/") {
		return ""
	}
	streamLog := filepath.Join(filepath.Dir(nginxLog), "stream.log")
	_, err := os.Lstat(streamLog)
	startedBySystemd := dp.env.config.Proxy.Mode == config.External
	if err != nil && filepath.Dir(streamLog) == assemble.LogDir && startedBySystemd {
		// The stream process has no permission to create files in this folder. If this write fails, that process reports the missing file.
		_ = statefile.WriteExact(streamLog, nil, 0o660)
	}
	return streamLog
}

// runRelay supervises the stream process until ctx ends.
func (dp *dataPlane) runRelay(ctx context.Context) error {
	if dp.env.isTemporary { // The temporary gateway of a command has no stream process.
		return blockUntilDone(ctx)
	}
	return dp.relay.Run(ctx)
}
