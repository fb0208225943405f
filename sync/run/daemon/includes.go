package daemon

import (
	"context"

	"headgate/gateway/model"
	"headgate/sync/assemble"
	"headgate/sync/config"
	"headgate/sync/config/compat"
	"headgate/sync/nginx/includes"
)

const includeDirKey = "proxy.includeDir"

// included is the part of the configuration in force that comes from proxy.includeDir.
type included struct {
	files   includes.Set
	refused []string
}

// firstIncluded reads the files at the start. A daemon that only explains has none.
func (d *daemon) firstIncluded(ctx context.Context, kept compat.Kept) included {
	if d.private {
		return included{}
	}
	last, err := includes.Load(d.paths.Includes)
	if err != nil {
		d.log.Warn("the last good versions of the nginx directives are lost", "err", err)
	}
	return d.readIncluded(ctx, compat.Restore(d.config, kept).Config, last)
}

// nextIncluded reads them for a reload.
func (d *daemon) nextIncluded(ctx context.Context, next config.Config) included {
	f := d.inForce.Load()
	return d.readIncluded(ctx, compat.Restore(f.compat.file.Reloaded(next), f.compat.Kept).Config, f.included.files)
}

func (d *daemon) readIncluded(ctx context.Context, c config.Config, last includes.Set) (i included) {
	i.files, i.refused = includes.Trial{
		Dir: c.Proxy.IncludeDir, Layout: assemble.Layout(c, d.paths, d.machine), Test: d.proxy.Test,
		Model: &model.Model{Settings: assemble.Settings(c), Listeners: assemble.Served(assemble.Listeners(c), d.machine.Features)},
	}.Accept(ctx, last)
	for _, why := range i.refused {
		d.log.Warn("nginx directives are refused", "err", why)
	}
	return i
}

// saveIncluded is called once the proxy runs with the files, so that the next boot gets none that nginx cannot start with.
func (d *daemon) saveIncluded(i included) {
	if err := i.files.Save(d.paths.Includes); err != nil {
		d.log.Warn("the nginx directives will not outlast a boot", "err", err)
	}
}
