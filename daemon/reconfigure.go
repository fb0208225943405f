package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"headgate/api/admin"
	"headgate/api/auth"
	"headgate/api/loglevel"
	"headgate/component/clusters/home"
	"headgate/config"
	"headgate/ops/acceptedconfig"
	"headgate/sync/assemble"
	"headgate/sync/reconcile"
)

// reloader implements `headgate reload`. It also checks the configuration file on disk, and saves a copy of each accepted version.
type reloader struct {
	env        *environment
	inputs     *buildInputs
	plane      *dataPlane
	translator *configTranslator
	components *components
	syncer     *syncer
	tokens     *auth.Keyring
	level      *slog.LevelVar

	// load reads the configuration again from file. file is "" if the daemon was started without one.
	load func() (config.Config, error)
	file string

	// reloading serializes reloads.
	reloading sync.Mutex
	verdict   fileVerdict
	// awaitingRestart lists the keys that the last reload could not apply.
	awaitingRestart atomic.Pointer[[]string]
	// passwords has the digests of the BGP password files at the last reload.
	passwords atomic.Pointer[passwordDigests]
}

// Preview reports what a reload would change, without applying anything.
func (rl *reloader) Compare(ctx context.Context) (admin.Reconfiguration, error) {
	next, err := rl.loadNext()
	if err != nil {
		return admin.Reconfiguration{}, err
	}
	return rl.reconfiguration(next, rl.translator.nextIncluded(ctx, next)), nil
}

// classifyChanges lists the changed settings, grouped by what applies them: a reload, a restart of the daemon, or a restart of the VIP
// process.
func (rl *reloader) reconfiguration(next config.Config, i included) admin.Reconfiguration {
	r := admin.Reconfiguration{File: rl.file, Refused: i.Refused}
	now := rl.env.inForce.Load()
	for _, k := range now.compat.file.Changes(next) {
		// A new kubeconfig normally needs a restart, but not when `headgate clusters home` manages the switch of clusters.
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
	r.Reload = append(r.Reload, rl.passwords.Load().changed(next)...)
	if now.compat.file.KeepsModes(next) != nil { // A VIP would change between ARP and BGP modes.
		bgpAwaitsRestart(&r)
	}
	rl.restartsForPools(next, &r)
	return r
}

// Reload reads headgate.yaml again and applies it. If it returns an error, nothing has changed: the reconcile loop is the only part
// that can reject a configuration, so it is updated first.
func (rl *reloader) Reload(ctx context.Context) (admin.Reconfiguration, error) {
	rl.reloading.Lock()
	defer rl.reloading.Unlock()
	next, err := rl.loadNext()
	if err != nil {
		rl.env.log.Warn("the configuration is not reloaded", "err", err)
		rl.noteVerdict(err)
		return admin.Reconfiguration{}, err
	}
	i := rl.translator.nextIncluded(ctx, next)
	r := rl.reconfiguration(next, i)
	before, f, err := rl.recompose(ctx, i, func(file config.Config) config.Config { return reloaded(file, next) })
	switch {
	case errors.Is(err, reconcile.ErrPending):
		r.Pending = err.Error()
	case err != nil:
		rl.env.log.Warn("the configuration is not reloaded", "err", err)
		err = fmt.Errorf("%s: %w", strings.Join(r.Reload, ", "), err)
		if ctx.Err() == nil && len(rl.env.inForce.Load().compat.file.Changes(next)) > 0 {
			rl.noteVerdict(err)
		}
		return admin.Reconfiguration{}, err
	}
	rl.takeEffect(f)
	rl.keepAccepted(next)
	rl.noteVerdict(nil)
	rl.awaitingRestart.Store(new(slices.Clone(r.Restart)))
	rl.passwords.Store(readPasswords(next))
	if !before.config.SharesAddresses() {
		r.RestartVIP = sharePools(ctx, f.config, r.RestartVIP)
	}
	if rl.plane.reloadBGP(ctx, f.config) && before.config.SharesAddresses() {
		bgpAwaitsRestart(&r)
	}
	r.Done = true
	rl.env.log.Info("configuration reloaded", "keys", r.Reload, "restart", r.Restart, "restartVip", r.RestartVIP)
	return r, nil
}

// reconfigureLoop applies change to the current settings, and passes the result to the reconcile loop. It returns the old and the new
// configuration, and the error of Loop.Reconfigure. The caller must hold rl.reloading.
func (rl *reloader) recompose(
	ctx context.Context, i included, change func(file config.Config) config.Config,
) (before, f *inForce, err error) {
	err = rl.syncer.loop.Reconfigure(ctx, func(c *reconcile.Config) {
		old, ours := c.Builder.(*loopBuilder)
		if !ours {
			panic("the loop has a builder that nobody here gave it")
		}
		before = rl.env.inForce.Load()
		f = rl.translator.restore(change(before.compat.file), before.compat.Kept, i)
		rl.syncer.configure(c, f, old.renew(f.options))
	})
	if err == nil || errors.Is(err, reconcile.ErrPending) {
		// The swap fails if the loop has already stored a newer version that includes the ingress-nginx ConfigMap.
		rl.env.inForce.CompareAndSwap(before, f)
	}
	return before, f, err
}

// watchGeoIPDatabase rebuilds the routes when the GeoIP database becomes available. Until then, policies that match countries fail closed.
// nginx detects later updates of the database itself.
func (rl *reloader) followCountries(ctx context.Context) error {
	rl.translator.geoip.Run(ctx, func() {
		rl.reloading.Lock()
		defer rl.reloading.Unlock()
		unchanged := func(file config.Config) config.Config { return file }
		if _, _, err := rl.recompose(ctx, rl.env.inForce.Load().included, unchanged); err != nil && ctx.Err() == nil {
			rl.env.log.Warn("policies with countries are still closed", "advice", "headgate reload", "err", err)
		}
	})
	return nil
}

// applyToOtherParts passes a new configuration to all parts except the reconcile loop, which already has it.
func (rl *reloader) takeEffect(f *inForce) {
	configureTokens(rl.tokens, f.config.Dashboard.Tokens)
	rl.inputs.guard.SetLimits(assemble.LossGuard(f.config), time.Duration(f.config.LossGuard.MaxAge))
	if err := rl.inputs.source.publish(f.config.Publish); err != nil { // unlikely, because the addresses were validated
		rl.env.log.Error("publish.addresses are not changed", "err", err)
	}
	if rl.inputs.source.setControllers != nil {
		rl.inputs.source.setControllers(f.config.ControllerNames)
		rl.inputs.source.setAdoption(assemble.Adoption(f.config))
	}
	if rl.inputs.source.watch != nil {
		rl.inputs.source.watch.ConfirmKubeconfig()
	}
	rl.components.all.Reconfigure(&f.config)
	rl.level.Set(loglevel.Of(f.config.Log.Level))
}

// loadNext reads and validates the configuration for a reload.
func (rl *reloader) loadNext() (config.Config, error) {
	next, err := rl.load()
	if err != nil {
		return next, err
	}
	if err := acceptedconfig.CheckNewPaths(rl.file, rl.env.config, next); err != nil {
		return next, err
	}
	if err := rl.checkClusters(next); err != nil {
		return next, err
	}
	return next, acceptedconfig.CheckPools(rl.file, next, rl.syncer.leases)
}
