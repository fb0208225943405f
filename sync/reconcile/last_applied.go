package reconcile

import (
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/sync/nginx/nginxproc"
)

// LastApplied renders the last applied configuration again for this binary and host, so that a proxy can serve the state log before a daemon
// runs. It uses Layout, Settings, Listeners, Ports and AppliedFile of cfg. If nothing was applied yet, ok is false, and the configuration has
// no public listeners.
func LastApplied(cfg Config) (c nginxproc.Conf, ok bool, err error) {
	l := &Loop{cfg: cfg, rejected: map[string]bool{}}
	if l.storedConfig, err = readStoredConfig(cfg.AppliedFile); err != nil {
		return nginxproc.Conf{}, false, err
	}
	listeners, _ := l.rememberedListeners()
	m := &model.Model{Settings: cfg.Settings, Listeners: listeners, HostTLS: l.storedConfig.HostTLS}
	ok = l.storedConfig.Generation != ""
	l.cfg.Layout.Private = !ok
	if ok {
		m.Settings.DefaultProfile = l.storedConfig.Default
	}
	var config nginxconf.Config
	config, err = l.render(m, max(m.Settings.StateMemoryBytes, l.storedConfig.StateBytes), l.keptProfiles())
	return confOf(config), ok, err
}
