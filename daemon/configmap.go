package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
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
	"headgate/sync/nginx/nginxproc"
	"headgate/sync/reconcile"
)

// fromConfigMap is the part of the configuration in force that comes from the ConfigMap of ingress-nginx.
type fromConfigMap struct {
	configmap.Result
	// file is the configuration without it.
	file config.Config
	// inputs are the ConfigMaps that it was made from, nil if it was restored; wanted are those that were looked for.
	inputs *snapshot.Snapshot
	wanted []snapshot.Key
	// lost is set while the last values are unknown because their file is damaged.
	lost bool
}

// complete adds to a build what is wrong with the ConfigMap, and has the ConfigMaps watched that it names.
func (o fromConfigMap) complete(r *compose.Result) *compose.Result {
	if len(o.wanted) == 0 {
		return r
	}
	out := *assemble.WithProblems(r, o.Problems)
	out.ConfigMaps = slices.Compact(slices.SortedFunc(slices.Values(slices.Concat(r.ConfigMaps, o.wanted)), snapshot.Key.Compare))
	return &out
}

// restore translates the configuration file with the values that the ConfigMap had last.
func (d *daemon) restore(file config.Config, kept configmap.Kept, i included) *inForce {
	restored := configmap.Restore(file, kept)
	f := d.compose(restored.Config, i)
	f.compat = fromConfigMap{Result: restored, file: file}
	return f
}

// firstInForce is the configuration until a source has been read.
func (d *daemon) firstInForce(ctx context.Context) *inForce {
	kept, err := configmap.Load(d.config)
	if err != nil {
		d.log.Warn("the last values of the ConfigMap are lost: nothing is applied until it is read", "err", err)
	}
	f := d.restore(d.config, kept, d.firstIncluded(ctx, kept))
	f.compat.lost = err != nil
	return f
}

// followConfigMap is the loop's Adapt: settings and objects of one snapshot come into force in the same pass.
func (d *daemon) followConfigMap(f *inForce, builder *loopBuilder) reconcile.Adapt {
	if len(d.config.ConfigMaps()) == 0 {
		return nil
	}
	return func(ctx context.Context, c *reconcile.Config, s *snapshot.Snapshot) (*snapshot.Snapshot, error) {
		last := f.compat
		inputs, wanted := configmap.Inputs(d.config, s)
		if last.inputs != nil && slices.Equal(inputs.ConfigMaps, last.inputs.ConfigMaps) && slices.Equal(inputs.Faults, last.inputs.Faults) {
			d.inForce.Store(f) // the loop may have gone back to it after a refused reload
			return last.Kept.Complete(s), nil
		}
		result := d.applyConfigMap(ctx, f, inputs)
		if result.Unknown != "" {
			return nil, fmt.Errorf("nothing is applied until ConfigMap %s has been read, because it may restrict access: %s",
				result.UnknownConfigMap, result.Unknown)
		}
		if err := ctx.Err(); err != nil {
			return nil, err // the values were not verified
		}
		if err := result.Kept.Save(d.config.StateDir); err != nil {
			d.log.Warn("the values of the ConfigMap will not outlast a restart", "err", err)
		}
		next := *f
		nextBuilder := builder
		if !reflect.DeepEqual(result.Config, f.config) {
			next = *d.compose(result.Config, f.included)
			nextBuilder = builder.renew(next.options)
			names := strings.Join(d.config.SettingsConfigMaps(), ",")
			d.log.Info("the ConfigMap changes settings", "configMap", names, "keys", changedKeys(f.config, next.config))
		}
		next.compat = fromConfigMap{Result: result, file: last.file, inputs: inputs, wanted: wanted}
		d.configure(c, &next, nextBuilder)
		d.inForce.Store(&next)
		return result.Kept.Complete(s), nil
	}
}

func changedKeys(from, to config.Config) []string {
	var names []string
	for _, k := range from.Changes(to) {
		names = append(names, k.Name)
	}
	for _, class := range to.IngressClasses {
		own := to.OfClass[class.Name]
		if own == nil {
			continue
		}
		for _, k := range cmp.Or(from.OfClass[class.Name], &from).Changes(*own) {
			if config.PerClass(k.Name) {
				names = append(names, k.Name+" of class "+class.Name)
			}
		}
	}
	return names
}

func (d *daemon) applyConfigMap(ctx context.Context, f *inForce, inputs *snapshot.Snapshot) configmap.Result {
	handshakes := configmap.VerifyTLS(f.config.TLS, func(c config.Config) error { return d.verifyTLS(ctx, c, f.layout) })
	result := configmap.Apply(f.compat.file, inputs, f.compat.Kept, func(c config.Config) error {
		return errors.Join(d.verifyPatterns(ctx, c, f.compat.file), handshakes(c))
	})
	assemble.WarnOfLacks(&result, d.machine.Features)
	return result
}

// verifyTLS asks nginx whether OpenSSL knows the ciphers and curves. No answer is no refusal.
func (d *daemon) verifyTLS(ctx context.Context, c config.Config, layout nginxconf.Layout) error {
	layout.Private = true
	conf, err := nginxconf.Render(&model.Model{Settings: assemble.Settings(c), Listeners: assemble.Listeners(c)}, layout)
	if err != nil {
		return err
	}
	var refused *nginxproc.ConfError
	if errors.As(d.proxy.Test(ctx, nginxproc.Conf{Text: conf.Text}), &refused) {
		return errors.New(admin.OneLine(refused.Message))
	}
	return nil
}

// verifyPatterns has a running proxy compile the regular expressions.
func (d *daemon) verifyPatterns(ctx context.Context, c, file config.Config) error {
	var regexes []string
	if s := c.GlobalSnippets; s != file.GlobalSnippets {
		regexes = snippet.Global{HTTP: s.HTTP, Server: s.Server, Location: s.Location}.Patterns()
	}
	for _, pattern := range slices.Concat(c.Block.UserAgents, c.Block.Referers, c.AccessLog.Skip) {
		if regex, is := model.TextPattern(pattern).Regex(); is {
			regexes = append(regexes, regex)
		}
	}
	if len(regexes) == 0 {
		return nil
	}
	verdicts, _ := d.control.CheckRegexes(ctx, regexes) // without a proxy, the check of the configuration must do
	for _, regex := range regexes {
		if verdicts[regex] != "" {
			return errors.New(verdicts[regex])
		}
	}
	return nil
}

// effective tells `headgate diff` how the daemon would build with other ConfigMaps.
func (d *daemon) effective(ctx context.Context, inputs *snapshot.Snapshot) (diff.Effective, error) {
	f := d.inForce.Load()
	result := d.applyConfigMap(ctx, f, inputs)
	next := d.compose(result.Config, f.included)
	return diff.Effective{
		Options: diff.Options{Options: next.options}, Layout: next.layout, Problems: result.Problems, Changed: changedKeys(f.config, next.config),
	}, nil
}

func (d *daemon) configMapStatus() *admin.ConfigMap {
	f := d.inForce.Load()
	if f == nil || d.config.Compat.IngressNginx.ConfigMap == "" {
		return nil
	}
	return &admin.ConfigMap{Name: d.config.Compat.IngressNginx.ConfigMap, Keys: f.compat.Applied, Settings: changedKeys(f.compat.file, f.config)}
}
