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

// included is the part of the configuration in force that comes from proxy.includeDir.
type included = includes.Result

// firstIncluded reads the files at the start. A daemon that only explains has none.
func (d *daemon) firstIncluded(ctx context.Context, kept configmap.Kept) included {
	if d.private {
		return included{}
	}
	trial := d.trial(configmap.Restore(d.config, kept).Config)
	last, err := includes.Load(d.paths.Includes)
	if err != nil {
		d.log.Warn("the last good versions of the nginx directives are lost", "err", err)
	}
	if isNewHost := len(last) == 0 && d.stateLog.Revision() == 0; isNewHost || err != nil {
		return d.logIncluded(trial.AcceptFirst(ctx))
	}
	return d.logIncluded(trial.Accept(ctx, last))
}

// nextIncluded reads them for a reload.
func (d *daemon) nextIncluded(ctx context.Context, next config.Config) included {
	f := d.inForce.Load()
	trial := d.trial(configmap.Restore(f.compat.file.Reloaded(next), f.compat.Kept).Config)
	return d.logIncluded(trial.Accept(ctx, f.included.Remembered))
}

// trial tests files in an nginx.conf that has the settings of c, and no routes.
func (d *daemon) trial(c config.Config) includes.Trial {
	return includes.Trial{
		Dir: c.Proxy.IncludeDir, Layout: assemble.Layout(c, d.paths, d.machine), Test: d.proxy.Test,
		Model: &model.Model{Settings: assemble.Settings(c), Listeners: assemble.Served(assemble.Listeners(c), d.machine.Features)},
	}
}

func (d *daemon) logIncluded(i included) included {
	for _, why := range i.Refused {
		d.log.Warn("nginx directives are refused", "err", why)
	}
	for _, file := range i.Missing {
		d.log.Error("nginx directives are not in force", "file", file)
	}
	return i
}

// saveIncluded is called once the proxy runs with the files, so that the next boot gets no new file that nginx cannot start with.
func (d *daemon) saveIncluded(i included) {
	if err := i.Remembered.Save(d.paths.Includes); err != nil {
		d.log.Warn("the nginx directives will not outlast a boot", "err", err)
	}
}
