package reconcile

import (
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/sync/nginx/nginxproc"
)

// LastApplied renders the last applied configuration again for this binary and host, so that a proxy can serve the state log before a daemon
// runs. It uses Layout, Settings, Listeners, Ports and MemoryFile of cfg. If nothing was applied yet, ok is false, and the configuration has
// no public listeners.
func LastApplied(cfg Config) (c nginxproc.Conf, ok bool, err error) {
	l := &Loop{cfg: cfg, rejected: map[string]bool{}}
	if l.memory, err = readMemory(cfg.MemoryFile); err != nil {
		return nginxproc.Conf{}, false, err
	}
	listeners, _ := l.rememberedListeners()
	m := &model.Model{Settings: cfg.Settings, Listeners: listeners, HostTLS: l.memory.HostTLS}
	ok = l.memory.Generation != ""
	l.cfg.Layout.Private = !ok
	if ok {
		m.Settings.DefaultProfile = l.memory.Default
	}
	var config nginxconf.Config
	config, err = l.render(m, max(m.Settings.StateMemoryBytes, l.memory.StateBytes), l.keptProfiles())
	return confOf(config), ok, err
}
