package reconcile

import (
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/sync/nginx/nginxproc"
)

// LastApplied recreates the nginx.conf that the daemon applied last, adapted to the installed version and this host.
// With it, nginx can serve its stored routes at boot before the daemon runs. Only Layout, Settings, Listeners, Ports and AppliedFile
// of cfg are used. If nothing was ever applied, found is false and the result has no public listeners.
func LastApplied(cfg Config) (c nginxproc.Conf, found bool, err error) {
	// This Loop never runs. It only provides the rendering methods.
	l := &Loop{cfg: cfg, rejectedProfiles: map[string]bool{}}
	if l.storedConfig, err = readStoredConfig(cfg.AppliedFile); err != nil {
		return nginxproc.Conf{}, false, err
	}
	// Routes are not part of nginx.conf, so a model with only the settings, listeners and TLS server blocks is enough.
	listeners, _ := l.storedListeners()
	m := &model.Model{Settings: cfg.Settings, Listeners: listeners, HostTLS: l.storedConfig.HostTLS}
	found = l.storedConfig.Generation != "" // the generation is the ID of an nginx.conf
	l.cfg.Layout.Private = !found           // a private nginx.conf has no public listeners
	if found {
		m.Settings.DefaultProfile = l.storedConfig.Default
	}
	// nginx keeps the routes in shared memory. That memory must not shrink, or the stored routes might not fit.
	sharedMemoryBytes := max(m.Settings.StateMemoryBytes, l.storedConfig.StateBytes)
	// The stored routes refer to profiles (sets of proxy settings in nginx.conf), so those must be rendered again.
	var config nginxconf.Config
	config, err = l.render(m, sharedMemoryBytes, l.keptProfiles())
	return confOf(config), found, err
}
