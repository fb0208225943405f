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

// environment holds the facts about the host and its configuration that all parts of the daemon read.
// After startup, only the field active changes.
type environment struct {
	// config is the configuration at the daemon's start. Read it for keys that need a restart, such as stateDir.
	config config.Config
	// active is the current configuration. It is replaced as a whole by a reload, or by a change to the ingress-nginx ConfigMap.
	active atomic.Pointer[activeConfig]

	paths   assemble.Paths
	machine assemble.Machine
	log     *slog.Logger
	savers  *savers
	// baseStatus has the fields of the status that never change, such as the version and the PID.
	baseStatus admin.Status

	// isTemporary is set in the temporary gateway of a command such as `headgate explain`. Its proxy listens only on Unix sockets.
	isTemporary bool
	// opensListeners makes a temporary gateway open the configured TCP listeners anyway, for `headgate plugin test`.
	// Such a gateway ignores the administrator's custom nginx directives, and writes its error log directly.
	opensListeners bool
	// nginxUser is the user under which nginx runs when this process is root. If it is nil, nginx runs as the same user as this process.
	nginxUser *syscall.Credential
}

func newEnvironment(c config.Config, version string, log *slog.Logger) *environment {
	return &environment{
		config: c, paths: assemble.PathsOf(c), log: log, savers: newSavers(log),
		baseStatus: assemble.BaseStatus(version, os.Getpid(), time.Now()),
	}
}

func (env *environment) prepareMachine(ctx context.Context) (assemble.Machine, string, error) {
	var machine assemble.Machine
	if err := assemble.CheckBinary(env.config.Proxy.Binary); err != nil {
		return machine, "", err
	}
	search := assemble.NginxSearch(env.config)
	search.RunAs = env.nginxUser
	found, err := nginxproc.Detect(ctx, search)
	if err != nil {
		return machine, "", err
	}
	machine, err = assemble.Prepare(env.config, env.paths, found, time.Now())
	if err != nil {
		return machine, "", err
	}
	env.restoreBindings(machine.Worker)
	if refused := machine.Certificate.SetAsideErr; refused != nil {
		env.log.Warn("a new default certificate was made: the one that was there cannot be used", "err", refused)
	}
	env.baseStatus.Certificates = []admin.Certificate{{ID: "default", NotAfter: machine.Certificate.NotAfter}}
	return machine, found.Binary, nil
}

func (env *environment) hostName() string {
	name, _ := env.config.Gossip.Name() // A missing name is only fatal for the VIP process.
	return cmp.Or(name, "localhost")
}

func (env *environment) defaultMaxBodyBytes() int64 {
	return env.active.Load().options.DefaultMaxBodyBytes
}
