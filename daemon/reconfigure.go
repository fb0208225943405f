package daemon

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"headgate/api/admin"
	"headgate/api/loglevel"
	"headgate/component/clusters/home"
	"headgate/config"
	"headgate/sync/assemble"
	"headgate/sync/reconcile"
)

// Compare says what a reload would do, and changes nothing.
func (d *daemon) Compare(ctx context.Context) (admin.Reconfiguration, error) {
	next, err := d.loadNext()
	if err != nil {
		return admin.Reconfiguration{}, err
	}
	return d.reconfiguration(next, d.nextIncluded(ctx, next)), nil
}

// reconfiguration sorts the keys that differ from those in force.
func (d *daemon) reconfiguration(next config.Config, i included) admin.Reconfiguration {
	r := admin.Reconfiguration{File: d.file, Refused: i.Refused}
	now := d.inForce.Load()
	for _, k := range now.compat.file.Changes(next) {
		if k.Name == "kubeconfig" && home.Decides(now.compat.file, next) {
			k.Change = config.ByReload
		}
		switch k.Change {
		case config.ByReload:
			r.Reload = append(r.Reload, k.Name)
		case config.ByRestart:
			r.Restart = append(r.Restart, k.Name)
		case config.ByVIPRestart:
			r.RestartVIP = append(r.RestartVIP, config.FormerName(k.Name))
		}
	}
	if !i.Files.Equal(now.included.Files) && !slices.Contains(r.Reload, includeDirKey) {
		r.Reload = append(r.Reload, includeDirKey)
	}
	r.Reload = append(r.Reload, d.passwords.Load().changed(next)...)
	if now.compat.file.KeepsModes(next) != nil {
		bgpAwaitsRestart(&r)
	}
	d.restartsForPools(next, &r)
	return r
}

// Reload reads the configuration again. After an error nothing has changed: the loop goes first, because only it can refuse.
func (d *daemon) Reload(ctx context.Context) (admin.Reconfiguration, error) {
	d.reloading.Lock()
	defer d.reloading.Unlock()
	next, err := d.loadNext()
	if err != nil {
		d.log.Warn("the configuration is not reloaded", "err", err)
		d.noteVerdict(err)
		return admin.Reconfiguration{}, err
	}
	i := d.nextIncluded(ctx, next)
	r := d.reconfiguration(next, i)
	before, f, err := d.recompose(ctx, i, func(file config.Config) config.Config { return reloaded(file, next) })
	switch {
	case errors.Is(err, reconcile.ErrPending):
		r.Pending = err.Error()
	case err != nil:
		d.log.Warn("the configuration is not reloaded", "err", err)
		err = fmt.Errorf("%s: %w", strings.Join(r.Reload, ", "), err)
		if ctx.Err() == nil && len(d.inForce.Load().compat.file.Changes(next)) > 0 {
			d.noteVerdict(err)
		}
		return admin.Reconfiguration{}, err
	}
	d.takeEffect(f)
	d.keepAccepted(next)
	d.noteVerdict(nil)
	d.awaitingRestart.Store(new(slices.Clone(r.Restart)))
	d.passwords.Store(readPasswords(next))
	if !before.config.SharesAddresses() {
		r.RestartVIP = sharePools(ctx, f.config, r.RestartVIP)
	}
	if d.reloadBGP(ctx, f.config) && before.config.SharesAddresses() {
		bgpAwaitsRestart(&r)
	}
	r.Done = true
	d.log.Info("configuration reloaded", "keys", r.Reload, "restart", r.Restart, "restartVip", r.RestartVIP)
	return r, nil
}

// recompose translates the configuration again, with what is known of the host now, and gives it to the loop. d.reloading is held.
// The error is that of Reconfigure.
func (d *daemon) recompose(ctx context.Context, i included, change func(file config.Config) config.Config) (before, f *inForce, err error) {
	err = d.loop.Reconfigure(ctx, func(c *reconcile.Config) {
		old, ours := c.Builder.(*loopBuilder)
		if !ours {
			panic("the loop has a builder that nobody here gave it")
		}
		before = d.inForce.Load()
		f = d.restore(change(before.compat.file), before.compat.Kept, i)
		d.configure(c, f, old.renew(f.options))
	})
	if err == nil || errors.Is(err, reconcile.ErrPending) {
		d.inForce.CompareAndSwap(before, f) // unless the loop has laid the ConfigMap under it
	}
	return before, f, err
}

// followCountries opens the routes that have waited for the GeoIP database. The proxy notices later versions by itself.
func (d *daemon) followCountries(ctx context.Context) error {
	d.geoip.Run(ctx, func() {
		d.reloading.Lock()
		defer d.reloading.Unlock()
		if _, _, err := d.recompose(ctx, d.inForce.Load().included, func(file config.Config) config.Config { return file }); err != nil && ctx.Err() == nil {
			d.log.Warn("policies with countries are still closed", "advice", "headgate reload", "err", err)
		}
	})
	return nil
}

// takeEffect applies f to all components but the loop, which already has it.
func (d *daemon) takeEffect(f *inForce) {
	d.configureTokens(f.config.Dashboard.Tokens)
	d.guard.SetLimits(assemble.LossGuard(f.config), time.Duration(f.config.LossGuard.MaxAge))
	if err := d.source.publish(f.config.Publish); err != nil { // config has parsed the addresses
		d.log.Error("publish.addresses are not changed", "err", err)
	}
	if d.source.setControllers != nil {
		d.source.setControllers(f.config.ControllerNames)
		d.source.setAdoption(assemble.Adoption(f.config))
	}
	if d.source.watch != nil {
		d.source.watch.ConfirmKubeconfig()
	}
	d.components.Reconfigure(&f.config)
	d.level.Set(loglevel.Of(f.config.Log.Level))
}
