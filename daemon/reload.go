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
	// loadDraft is like load, for the text of another file.
	loadDraft func(file string, text []byte) (config.Config, error)

	reloadMu   sync.Mutex
	validation fileValidation
	// awaitingRestart lists the keys that the last reload could not apply.
	awaitingRestart atomic.Pointer[[]string]
	// passwords has the digests of the BGP password files at the last reload.
	passwords atomic.Pointer[passwordDigests]
}

func (active *activeConfig) yamlSettings() config.Config { return active.configMap.fileConfig }

func (rl *reloader) classifyChanges(next config.Config, includeFiles includedFiles) admin.Reconfiguration {
	report := admin.Reconfiguration{File: rl.file, Refused: includeFiles.Refused}
	current := rl.env.active.Load()
	currentYAML := current.yamlSettings()
	for _, key := range currentYAML.Changes(next) {
		if key.Name == "kubeconfig" && home.HandlesReload(currentYAML, next) {
			key.Change = config.ByReload
		}
		switch key.Change {
		case config.ByReload:
			report.Reload = append(report.Reload, key.Name)
		case config.ByRestart:
			report.Restart = append(report.Restart, key.Name)
		case config.ByVIPRestart:
			report.RestartVIP = append(report.RestartVIP, key.Name)
		}
	}
	if !includeFiles.Files.Equal(current.included.Files) && !slices.Contains(report.Reload, includeDirKey) {
		report.Reload = append(report.Reload, includeDirKey)
	}
	report.Reload = append(report.Reload, rl.passwords.Load().changedKeys(next)...)
	if currentYAML.CheckAnnouncementModes(next) != nil { // A VIP would change between ARP and BGP modes.
		markBGPKeysForRestart(&report)
	}
	if next.ACME.Enabled() && next.InGroup() != rl.env.config.InGroup() { // ACME chooses at its start whether to ask other hosts.
		report.Restart = append(report.Restart, "gossip.members")
	}
	rl.addRestartForPools(next, &report)
	return report
}

// Reload reads headgate.yaml again and applies it. If it returns an error, nothing has changed: the reconcile loop is the only part
// that can reject a configuration, so it is updated first.
func (rl *reloader) Reload(ctx context.Context, in reloadInput) (admin.Reconfiguration, error) {
	rl.reloadMu.Lock()
	defer rl.reloadMu.Unlock()
	next, err := rl.loadNext()
	if err != nil {
		rl.env.log.Warn("the configuration is not reloaded", "err", err)
		rl.recordValidation(err)
		return admin.Reconfiguration{}, err
	}
	includeFiles := rl.translator.loadIncludesForReload(ctx, next)
	report := rl.classifyChanges(next, includeFiles)
	if err := rl.addClosedRoutes(ctx, next, &report); err != nil && !in.Force {
		rl.env.log.Warn("the configuration is not reloaded", "err", err)
		return admin.Reconfiguration{}, err
	}
	// Only this closure is refused, because it is almost always a typo. An administrator may need any other at once, to shut somebody out.
	if len(report.MissingPolicies) > 0 && !in.Force {
		err := missingPolicyError(report)
		rl.env.log.Warn("the configuration is not reloaded", "err", err)
		rl.recordRefusedReload(err, report.MissingPolicies...)
		return admin.Reconfiguration{}, err
	}
	takeReloadableKeys := func(currentYAML config.Config) config.Config { return configAfterReload(currentYAML, next) }
	before, after, err := rl.reconfigureLoop(ctx, includeFiles, takeReloadableKeys)
	switch {
	case errors.Is(err, reconcile.ErrPending): // The loop has accepted the configuration, and will retry sending it to nginx.
		report.Pending = err.Error()
	case err != nil:
		rl.env.log.Warn("the configuration is not reloaded", "err", err)
		if len(report.Reload) > 0 {
			err = fmt.Errorf("%s: %w", strings.Join(report.Reload, ", "), err)
		}
		// Blame headgate.yaml only if it can be the cause. It cannot if the reload was cancelled, or if none of its keys has changed,
		// for example because only a file with custom nginx directives was edited.
		currentYAML := rl.env.active.Load().yamlSettings()
		changedKeys := currentYAML.Changes(next)
		if ctx.Err() == nil && len(changedKeys) > 0 {
			rl.recordRefusedReload(err)
		}
		return admin.Reconfiguration{}, err
	}
	rl.applyToOtherParts(after)
	rl.saveAcceptedConfig(next)
	rl.recordValidation(nil)
	rl.awaitingRestart.Store(new(slices.Clone(report.Restart)))
	rl.passwords.Store(hashBGPPasswordFiles(next))
	rl.reloadVIPProcess(ctx, before, after, &report)
	report.Applied = true
	rl.env.log.Info("configuration reloaded", "keys", report.Reload, "restart", report.Restart, "restartVip", report.RestartVIP)
	if report.ClosedCount > 0 {
		rl.env.log.Warn("the reload has closed routes", "count", report.ClosedCount, "first", report.Closed[0])
	}
	return report, nil
}

func (rl *reloader) reloadVIPProcess(ctx context.Context, before, after *activeConfig, report *admin.Reconfiguration) {
	// The daemon already uses the new configuration, so go on even if a slow reload of nginx has used up the request's time. Each call below
	// has its own timeout.
	ctx = context.WithoutCancel(ctx)
	hadVIPs := before.config.UsesVIPs()
	if !hadVIPs {
		// The VIP process has no addresses to lose. So if the reload adds the first address pool, the process is told to reread all of its
		// settings.
		report.RestartVIP = enablePoolsInVIPProcess(ctx, after.config, report.RestartVIP)
	}
	bgpNeedsRestart := rl.plane.reloadBGP(ctx, after.config)
	if bgpNeedsRestart && hadVIPs {
		markBGPKeysForRestart(report)
	}
}

// The caller must hold rl.reloadMu.
func (rl *reloader) reconfigureLoop(
	ctx context.Context, includeFiles includedFiles, change func(currentYAML config.Config) config.Config,
) (before, after *activeConfig, err error) {
	err = rl.syncer.loop.Reconfigure(ctx, func(c *reconcile.Config) {
		oldBuilder, ok := c.Builder.(*loopBuilder)
		if !ok {
			panic("the sync loop has a builder of an unexpected type")
		}
		before = rl.env.active.Load()
		newYAML := change(before.yamlSettings())
		lastGoodConfigMap := before.configMap.Kept
		after = rl.translator.restore(newYAML, lastGoodConfigMap, includeFiles)
		rl.syncer.configure(c, after, oldBuilder.withOptions(after.options))
	})
	if err == nil || errors.Is(err, reconcile.ErrPending) {
		// Reconfigure also runs a pass of the loop. That pass may have read the ConfigMap again, and stored an even newer configuration in
		// env.active, which must not be overwritten. So replace only the old configuration.
		rl.env.active.CompareAndSwap(before, after)
	}
	return before, after, err
}

// watchGeoIPDatabase rebuilds the routes when the GeoIP database becomes available. Until then, policies that match countries fail closed.
// nginx detects later updates of the database itself.
func (rl *reloader) watchGeoIPDatabase(ctx context.Context) error {
	rl.translator.geoip.Run(ctx, func() {
		rl.reloadMu.Lock()
		defer rl.reloadMu.Unlock()
		// The settings stay the same. Reconfiguring derives the build options again, and they depend on whether the database is available.
		unchanged := func(currentYAML config.Config) config.Config { return currentYAML }
		_, _, err := rl.reconfigureLoop(ctx, rl.env.active.Load().included, unchanged)
		if err != nil && ctx.Err() == nil {
			rl.env.log.Warn("policies with countries still fail closed", "advice", "headgate reload", "err", err)
		}
	})
	return nil
}

func (rl *reloader) applyToOtherParts(active *activeConfig) {
	configureTokens(rl.tokens, active.config.Dashboard.Tokens)
	rl.inputs.lossGuard.SetLimits(assemble.LossGuard(active.config), time.Duration(active.config.LossGuard.MaxAge))
	if err := rl.inputs.source.setPublishedAddresses(active.config.Publish); err != nil { // unlikely, because the addresses were validated
		rl.env.log.Error("publish.addresses are not changed", "err", err)
	}
	if rl.inputs.source.setControllers != nil { // Both functions are set only if the objects come from a cluster.
		rl.inputs.source.setControllers(active.config.ControllerNames)
		rl.inputs.source.setAdoption(assemble.Adoption(active.config))
	}
	if rl.inputs.source.watcher != nil {
		// An explicit reload allows the kubeconfig on disk to name another cluster.
		rl.inputs.source.watcher.ConfirmKubeconfig()
	}
	rl.components.all.Reconfigure(&active.config)
	rl.level.Set(loglevel.ToSlog(active.config.Log.Level))
}

func (rl *reloader) loadNext() (config.Config, error) {
	next, err := rl.load()
	if err != nil {
		return next, err
	}
	return next, rl.checkNext(rl.file, next)
}

func (rl *reloader) checkNext(file string, next config.Config) error {
	if err := acceptedconfig.CheckNewPaths(file, rl.env.config, next); err != nil {
		return err
	}
	if err := rl.checkClusters(file, next); err != nil {
		return err
	}
	return acceptedconfig.CheckPools(file, next, rl.syncer.leases)
}
