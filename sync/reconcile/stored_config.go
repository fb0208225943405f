package reconcile

import (
	"fmt"

	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/internal/statefile"
)

// storedConfig describes the last applied nginx.conf, and is stored on disk. After a restart, the daemon uses it to avoid a needless
// reload. After a reboot, it is used to render an nginx.conf that fits the stored routes. The file contains private keys for TLS to
// backends. They are not encrypted, so only the file's permissions protect them.
type storedConfig struct {
	Generation string `json:"generation"`
	// Profiles maps the name of each profile to its hash, and ProfileList has the profiles themselves.
	Profiles    map[string]string `json:"profiles"`
	ProfileList []model.Profile   `json:"profileList"`
	// Identities (TLS settings for backends) and FastCGI are the objects that the profiles refer to.
	Identities []storedIdentity `json:"identities,omitempty"`
	FastCGI    []*model.FastCGI `json:"fastcgi,omitempty"`
	HostTLS    model.HostTLS    `json:"hostTLS,omitzero"` // the server blocks of hostnames with their own TLS settings
	// Default is the profile of routes without special settings.
	Default    model.Profile `json:"default"`
	Listeners  []string      `json:"listeners"`
	LogPhase   bool          `json:"logPhase"`         // requests run Lua code in nginx's log phase
	Limited    bool          `json:"limited,omitzero"` // nginx.conf supports concurrency limits for backends
	Globals    string        `json:"globals"`          // a hash of the global settings
	StateBytes int64         `json:"stateBytes"`       // the size of nginx's shared memory for routes

	Passthrough bool             `json:"passthrough,omitempty"` // nginx.conf supports TLS passthrough
	Opened      []model.Listener `json:"opened,omitempty"`
}

func newStoredConfig(c nginxconf.Config, defaultProfile model.Profile, stateBytes int64) storedConfig {
	stored := storedConfig{
		Generation: c.Generation, Profiles: c.Profiles, ProfileList: c.ProfileList, FastCGI: c.FastCGI,
		Default: defaultProfile, Limited: c.Limited,
		Listeners: c.Listeners, LogPhase: c.LogPhase, Passthrough: c.Passthrough, Globals: c.Globals, StateBytes: stateBytes, HostTLS: c.HostTLS,
	}
	for _, identity := range c.Identities {
		stored.Identities = append(stored.Identities, storedIdentity{
			Identity: *identity, Certificate: identity.Certificate, Key: identity.Key, CA: identity.CA,
		})
	}
	return stored
}

// storedIdentity is a model.Identity whose JSON includes the certificate, key and CA. model.Identity itself omits them.
type storedIdentity struct {
	model.Identity
	// These shadow the fields of Identity.
	Certificate []byte `json:"Certificate"`
	Key         []byte `json:"Key"`
	CA          []byte `json:"CA"`
}

func (stored storedConfig) profileDependencies() profileDeps {
	deps := profileDeps{fastcgi: stored.FastCGI}
	for _, entry := range stored.Identities {
		entry.Identity.Certificate = entry.Certificate
		entry.Identity.Key = entry.Key
		entry.Identity.CA = entry.CA
		deps.identities = append(deps.identities, &entry.Identity)
	}
	return deps
}

func (stored storedConfig) config() nginxconf.Config {
	return nginxconf.Config{
		Generation: stored.Generation, Profiles: stored.Profiles, ProfileList: stored.ProfileList, HostTLS: stored.HostTLS,
		FastCGI: stored.FastCGI, Identities: stored.profileDependencies().identities, Listeners: stored.Listeners,
		Limited: stored.Limited, LogPhase: stored.LogPhase, Passthrough: stored.Passthrough, Globals: stored.Globals,
	}
}

// readStoredConfig returns the zero value if the file does not exist. It writes nothing, so other processes may call it.
func readStoredConfig(path string) (storedConfig, error) {
	return statefile.Read(path, statefile.JSON[storedConfig])
}

func (stored storedConfig) write(path string) error {
	if err := statefile.Save(path, stored, 0o640); err != nil {
		return fmt.Errorf("save the applied configuration: %w", err)
	}
	return nil
}
