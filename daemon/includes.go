package daemon

import (
	"context"

	"headgate/config"
	"headgate/config/configmap"
	"headgate/gateway/model"
	"headgate/sync/assemble"
	"headgate/sync/nginx/includes"
)

const includeDirKey = "proxy.includeDir"

// includedFiles holds the administrator's custom nginx directives from the folder proxy.includeDir, after nginx has tested them.
type included = includes.Result

// loadIncludesAtStart reads and tests the files. The last valid version of a file, if there is one, replaces an invalid version.
// The temporary gateway of a command such as `headgate explain` uses no such files.
func (ct *configTranslator) firstIncluded(ctx context.Context, kept configmap.Kept) included {
	if ct.env.private {
		return included{}
	}
	trial := ct.trial(configmap.Restore(ct.env.config, kept).Config)
	last, err := includes.Load(ct.env.paths.Includes)
	if err != nil {
		ct.env.log.Warn("the last good versions of the nginx directives are lost", "err", err)
	}
	if isNewHost := len(last) == 0 && ct.plane.stateLog.Revision() == 0; isNewHost || err != nil {
		return ct.logIncluded(trial.AcceptFirst(ctx))
	}
	return ct.logIncluded(trial.Accept(ctx, last))
}

// loadIncludesForReload reads the files again, and tests them with the next configuration.
func (ct *configTranslator) nextIncluded(ctx context.Context, next config.Config) included {
	f := ct.env.inForce.Load()
	trial := ct.trial(configmap.Restore(f.compat.file.Reloaded(next), f.compat.Kept).Config)
	return ct.logIncluded(trial.Accept(ctx, f.included.Remembered))
}

// newTrial prepares a test of the files in an nginx.conf that has the settings of c, but no routes.
func (ct *configTranslator) trial(c config.Config) includes.Trial {
	return includes.Trial{
		Dir: c.Proxy.IncludeDir, Layout: assemble.Layout(c, ct.env.paths, ct.env.machine), Test: ct.plane.proxy.Test,
		Model: &model.Model{Settings: assemble.Settings(c), Listeners: assemble.Served(assemble.Listeners(c), ct.env.machine.Features)},
	}
}

func (ct *configTranslator) logIncluded(i included) included {
	for _, why := range i.Refused {
		ct.env.log.Warn("nginx directives are refused", "err", why)
	}
	for _, file := range i.Missing {
		ct.env.log.Error("nginx directives are not in force", "file", file)
	}
	return i
}

// saveIncluded stores the files as the last valid versions. Call it only once nginx runs with them, so that the next boot never gets a
// file with which nginx cannot start.
func (ct *configTranslator) saveIncluded(i included) {
	if err := i.Remembered.Save(ct.env.paths.Includes); err != nil {
		ct.env.log.Warn("the nginx directives will not outlast a boot", "err", err)
	}
}
