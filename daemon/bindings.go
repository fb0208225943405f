package daemon

import (
	"context"

	"headgate/config"
	"headgate/sync/assemble"
)

// With proxy.mode: external, the commands of the proxy's unit carry the bindings of sessionAffinity over a reboot.

func (env *environment) restoreBindings(worker assemble.Account) {
	if env.config.Proxy.Mode != config.Managed {
		return
	}
	if err := assemble.RestoreBindings(env.paths, worker); err != nil {
		env.log.Warn("clients with sessionAffinity may get other pods than before", "err", err)
	}
}

// runProxy saves the bindings even if nginx keeps running, because nothing of headgate sees it stop later.
func (dp *dataPlane) runProxy(ctx context.Context) error {
	err := dp.proxy.Run(ctx)
	if dp.env.config.Proxy.Mode != config.Managed {
		return err
	}
	if saveErr := assemble.SaveBindings(dp.env.paths); saveErr != nil {
		dp.env.log.Warn("clients with sessionAffinity may get other pods after a reboot", "err", saveErr)
	}
	return err
}
