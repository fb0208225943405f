package daemon

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"headgate/api/admin"
	"headgate/config"
	"headgate/sync/assemble"
	"headgate/sync/nginx/nginxproc"
)

// environment holds the facts about the host and its configuration that every part of the daemon reads. Only inForce changes once the
// parts have been built.
type environment struct {
	// config is the configuration at the daemon's start. Read it for keys that need a restart, such as stateDir.
	config config.Config
	// inForce is the current configuration. A reload, or a change of the ConfigMap, replaces it as a whole.
	inForce atomic.Pointer[inForce]

	paths   assemble.Paths
	machine assemble.Machine
	log     *slog.Logger
	// base has the fields of the status that never change, such as the version and the PID.
	base admin.Status

	// private is set in the temporary gateway of a command such as `headgate explain`. Its proxy listens only on Unix sockets.
	private bool
	// listens makes a private gateway open the configured listeners after all, for `headgate plugin test`. Such a gateway leaves out the
	// host's own nginx directives, and writes its error log without a queue.
	listens bool
	// nginxAs is the user that root runs nginx as. If it is nil, nginx runs as the user of this process.
	nginxAs *syscall.Credential
}

func newEnvironment(c config.Config, version string, log *slog.Logger) *environment {
	return &environment{config: c, paths: assemble.PathsOf(c), log: log, base: assemble.Base(version, os.Getpid(), time.Now())}
}

// prepareMachine finds nginx and puts on disk what it needs before it can start.
func (env *environment) prepareMachine(ctx context.Context) (assemble.Machine, string, error) {
	var m assemble.Machine
	if err := assemble.CheckBinary(env.config.Proxy.Binary); err != nil {
		return m, "", err
	}
	search := assemble.Search(env.config)
	search.As = env.nginxAs
	found, err := nginxproc.Detect(ctx, search)
	if err != nil {
		return m, "", err
	}
	if m, err = assemble.Prepare(env.config, env.paths, found, time.Now()); err != nil {
		return m, "", err
	}
	if refused := m.Certificate.Refused; refused != nil {
		env.log.Warn("a new default certificate was made: the one that was there cannot be used", "err", refused)
	}
	env.base.Certificates = []admin.Certificate{{ID: "default", NotAfter: m.Certificate.NotAfter}}
	return m, found.Binary, nil
}

func (env *environment) hostName() string {
	name, _ := env.config.Gossip.Name() // only the VIP process cannot do without one
	return cmp.Or(name, "localhost")
}

func (env *environment) defaultBody() int64 { return env.inForce.Load().options.DefaultMaxBodyBytes }
