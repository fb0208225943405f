package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"

	"headgate/api/admin"
	"headgate/config"
	"headgate/config/configmap"
	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/snapshot"
	"headgate/gateway/snippet"
	"headgate/ops/diff"
	"headgate/sync/assemble"
	"headgate/sync/assemble/routing"
	"headgate/sync/nginx/nginxproc"
	"headgate/sync/reconcile"
)

type configMapState struct {
	configmap.Result
	// fileConfig is the configuration from headgate.yaml alone.
	fileConfig config.Config
	// inputs holds the ConfigMaps that were read. It is nil if the values were restored from disk.
	inputs *snapshot.Snapshot
	// configMapsToWatch lists the ConfigMaps to watch, whether or not they exist.
	configMapsToWatch []snapshot.Key
	// valuesAreLost is set while the ConfigMap's values are unknown, because the copy on disk is damaged or missing.
	valuesAreLost bool
}

func (s configMapState) hasSameInputs(inputs *snapshot.Snapshot) bool {
	return s.inputs != nil && slices.Equal(inputs.ConfigMaps, s.inputs.ConfigMaps) && slices.Equal(inputs.Faults, s.inputs.Faults)
}

func (s configMapState) addToBuild(r *compose.Result) *compose.Result {
	if len(s.configMapsToWatch) == 0 {
		return r
	}
	out := *routing.WithProblems(r, s.Problems)
	keys := slices.Concat(r.ConfigMaps, s.configMapsToWatch)
	slices.SortFunc(keys, snapshot.Key.Compare)
	out.ConfigMaps = slices.Compact(keys)
	return &out
}

func (ct *configTranslator) restore(file config.Config, lastKnown configmap.Kept, includeFiles includedFiles) *activeConfig {
	restored := configmap.Restore(file, lastKnown)
	active := ct.translate(restored.Config, includeFiles)
	active.configMap = configMapState{Result: restored, fileConfig: file}
	return active
}

func (ct *configTranslator) initialConfig(ctx context.Context) *activeConfig {
	lastKnown, err := configmap.Load(ct.env.config)
	_, appliedErr := os.Stat(ct.env.paths.AppliedConf)
	isNewHost := errors.Is(err, configmap.ErrNotStored) && appliedErr != nil
	if err != nil && !isNewHost {
		ct.env.log.Warn("the last values of the ConfigMap are lost: nothing is applied until it is read", "err", err)
	}
	active := ct.restore(ct.env.config, lastKnown, ct.loadIncludesAtStart(ctx, lastKnown))
	active.configMap.valuesAreLost = err != nil
	return active
}

// followConfigMap returns a hook that makes edits of the ConfigMap take effect, or nil if no ConfigMap is configured. The reconcile loop
// calls the hook before each build, so that the settings and the objects of one snapshot take effect together.
func (sy *syncer) followConfigMap(hookConfig *activeConfig, builder *loopBuilder) reconcile.Adapt {
	if len(sy.env.config.ConfigMaps()) == 0 {
		return nil
	}
	return func(ctx context.Context, loopConfig *reconcile.Config, s *snapshot.Snapshot) (*snapshot.Snapshot, error) {
		previous := hookConfig.configMap
		configMaps, configMapsToWatch := configmap.Inputs(sy.env.config, s)
		if previous.hasSameInputs(configMaps) {
			// Nothing has changed, so this Store is usually redundant. It matters after nginx has rejected a `headgate reload`. The loop then
			// returns to hookConfig, but sy.env.active may still hold the rejected configuration.
			sy.env.active.Store(hookConfig)
			return previous.Kept.ReplaceUnreadablePorts(s), nil
		}
		result := sy.translator.applyConfigMap(ctx, hookConfig, configMaps)
		if result.Unknown != "" {
			return nil, fmt.Errorf("nothing is applied until ConfigMap %s has been read, because it may restrict access: %s",
				result.UnknownConfigMap, result.Unknown)
		}
		if err := ctx.Err(); err != nil {
			return nil, err // The validation was interrupted.
		}
		sy.env.savers.configMap.WriteNow(func() error { return result.Kept.Save(sy.env.config.StateDir) })
		// The builder turns snapshots into routes, and caches its work. New settings need a new builder with an empty cache, so create one only
		// if the settings really differ.
		next := *hookConfig
		nextBuilder := builder
		if !reflect.DeepEqual(result.Config, hookConfig.config) {
			next = *sy.translator.translate(result.Config, hookConfig.included)
			nextBuilder = builder.withOptions(next.options)
			names := strings.Join(sy.env.config.SettingsConfigMaps(), ",")
			sy.env.log.Info("the ConfigMap changes settings", "configMap", names, "keys", changedKeys(hookConfig.config, next.config))
		}
		next.configMap = configMapState{
			Result: result, fileConfig: previous.fileConfig, inputs: configMaps, configMapsToWatch: configMapsToWatch,
		}
		sy.configure(loopConfig, &next, nextBuilder)
		sy.env.active.Store(&next)
		return result.Kept.ReplaceUnreadablePorts(s), nil
	}
}

func changedKeys(from, to config.Config) []string {
	var names []string
	for _, k := range from.Changes(to) {
		names = append(names, k.Name)
	}
	for _, class := range to.IngressClasses {
		classConfig := to.OfClass[class.Name]
		if classConfig == nil {
			continue
		}
		// A class that had no settings of its own used the global settings.
		previous := cmp.Or(from.OfClass[class.Name], &from)
		for _, k := range previous.Changes(*classConfig) {
			if config.PerClass(k.Name) {
				names = append(names, k.Name+" of class "+class.Name)
			}
		}
	}
	return names
}

func (ct *configTranslator) applyConfigMap(ctx context.Context, active *activeConfig, inputs *snapshot.Snapshot) configmap.Result {
	checkTLS := configmap.VerifyTLS(active.config.TLS, func(c config.Config) error { return ct.verifyTLS(ctx, c, active.layout) })
	result := configmap.Apply(active.configMap.fileConfig, inputs, active.configMap.Kept, func(c config.Config) error {
		return errors.Join(ct.verifyPatterns(ctx, c, active.configMap.fileConfig), checkTLS(c))
	})
	assemble.WarnOfMissingFeatures(&result, ct.env.machine.Features)
	return result
}

// If nginx cannot be run, the settings are accepted.
func (ct *configTranslator) verifyTLS(ctx context.Context, c config.Config, layout nginxconf.Layout) error {
	layout.Private = true // Use only Unix sockets, so that the test binds no public port.
	conf, err := nginxconf.Render(&model.Model{Settings: routing.Settings(c), Listeners: routing.Listeners(c)}, layout)
	if err != nil {
		return err
	}
	err = ct.plane.proxy.Test(ctx, nginxproc.Conf{Text: conf.Text})
	if refused, ok := errors.AsType[*nginxproc.ConfError](err); ok {
		return errors.New(admin.OneLine(refused.Message))
	}
	return nil
}

func (ct *configTranslator) verifyPatterns(ctx context.Context, c, file config.Config) error {
	var regexes []string
	if s := c.GlobalSnippets; s != file.GlobalSnippets {
		regexes = snippet.Global{HTTP: s.HTTP, Server: s.Server, Location: s.Location}.Patterns()
	}
	for _, pattern := range slices.Concat(c.Block.UserAgents, c.Block.Referers, c.AccessLog.Skip) {
		if regex, isRegex := model.TextPattern(pattern).Regex(); isRegex {
			regexes = append(regexes, regex)
		}
	}
	if len(regexes) == 0 {
		return nil
	}
	// Ask nginx over its control socket. If nginx does not respond, accept the patterns, because they have passed headgate's own validation.
	errorByRegex, _ := ct.plane.control.CheckRegexes(ctx, regexes)
	for _, regex := range regexes {
		if errorByRegex[regex] != "" {
			return errors.New(errorByRegex[regex])
		}
	}
	return nil
}

func (ct *configTranslator) previewConfigMaps(ctx context.Context, inputs *snapshot.Snapshot) (diff.EffectiveSettings, error) {
	active := ct.env.active.Load()
	result := ct.applyConfigMap(ctx, active, inputs)
	next := ct.translate(result.Config, active.included)
	return diff.EffectiveSettings{
		Options: diff.Options{Options: next.options}, Layout: next.layout, Problems: result.Problems,
		Changed: changedKeys(active.config, next.config),
	}, nil
}
