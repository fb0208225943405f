package reconcile

import (
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/internal/statefile"
)

// servedConf knows which parts of nginx.conf the routes in service need. A pass reloads first and pushes afterwards, so the old routes run
// with the new nginx.conf in between. Until this daemon has pushed, the routes are those of its previous run, and stored describes them.
type servedConf struct {
	stored    storedConfig
	hasPushed bool
	profiles  []model.Profile
	deps      profileDeps
	saver     statefile.Saver
}

// profileDeps are the objects that profiles refer to: TLS identities for backends, and FastCGI settings.
type profileDeps struct {
	identities []*model.Identity
	fastcgi    []*model.FastCGI
}

func (c *servedConf) load(file string) (err error) {
	c.stored, err = statefile.Load(file, statefile.JSON[storedConfig])
	return err
}

// store takes effect in memory even if the write fails.
func (c *servedConf) store(file string, stored storedConfig) {
	c.stored = stored
	c.saver.WriteNow(func() error { return stored.write(file) })
}

func (c *servedConf) notePushedFor(config nginxconf.Config) {
	c.hasPushed, c.profiles = true, config.ProfileList
	c.deps = profileDeps{identities: config.Identities, fastcgi: config.FastCGI}
}

func (c *servedConf) profilesInUse() []model.Profile {
	if !c.hasPushed {
		return c.stored.ProfileList
	}
	return c.profiles
}

// withKeptParts adds the objects that the profiles in use refer to, and the optional features that the previous run's routes may need.
func (c *servedConf) withKeptParts(layout nginxconf.Layout) nginxconf.Layout {
	deps := c.deps
	servesPreviousRun := !c.hasPushed
	if servesPreviousRun {
		deps = c.stored.profileDependencies()
	}
	layout.KeepIdentities = deps.identities
	layout.KeepFastCGI = deps.fastcgi
	layout.KeepLogPhase = servesPreviousRun && c.stored.LogPhase
	layout.KeepLimited = servesPreviousRun && c.stored.Limited
	return layout
}

// modelForStoredRoutes returns a model whose nginx.conf fits the routes in the state log, which rely on the stored default profile.
func (c *servedConf) modelForStoredRoutes(settings model.Settings, listeners []model.Listener) *model.Model {
	if c.stored.Generation != "" {
		settings.DefaultProfile = c.stored.Default
	}
	return &model.Model{Settings: settings, Listeners: listeners, HostTLS: c.stored.HostTLS}
}
