// Package plan compares the observed state of nginx with the desired state, and decides what to do. Most changes need only a push,
// which updates a shared dict in the running nginx. Changes to nginx.conf need a reload first.
// The package does no I/O; sync/reconcile carries out the plan.
package plan

import (
	"maps"
	"slices"

	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
)

// Reason says why a reload is due. Reloads are counted by reason.
type Reason string

// The reasons, in the order in which a plan lists them.
const (
	// FirstStart: the proxy's configuration is unknown, or it has none.
	FirstStart Reason = "first-start"
	// LuaVersion: the proxy's Lua files or schema differ from those of this binary.
	LuaVersion Reason = "lua-version"
	// Listener: a listener was added, removed or changed, or the first host uses TLS passthrough.
	Listener Reason = "listener"
	// NewProfile: a route needs a profile (a location with its own proxy settings) that is not in nginx.conf, or the first Service has a
	// concurrency limit.
	NewProfile Reason = "new-profile"
	// NewIdentity: TLS to backends needs a certificate, CA, name or setting that is not in nginx.conf.
	NewIdentity Reason = "new-identity"
	// HostTLS: the client CAs or the ciphers of a host changed.
	HostTLS Reason = "host-tls"
	// LogPhase: the proxy must see the end of requests, to count them or for an upstream's balancing or health.
	LogPhase Reason = "log-phase"
	// GlobalSetting: an nginx directive that applies to the whole proxy changed.
	GlobalSetting Reason = "global-setting"
	// Resize: the pushed state needs a larger shared dict.
	Resize Reason = "resize"
)

// Reasons lists all reload reasons.
func Reasons() []Reason {
	return []Reason{FirstStart, LuaVersion, Listener, NewProfile, NewIdentity, HostTLS, LogPhase, GlobalSetting, Resize}
}

// Applied is the observed state of the proxy (nginx).
type Applied struct {
	// Config is the configuration that an nginx worker reported. Config.Generation is empty if the configuration is unknown.
	Config nginxconf.Config
	// Pointers maps each name in the dict, such as "host/shop.example", to the hash of its JSON body.
	Pointers map[string]string
	// Bodies maps the hash of each body in the dict to its length in bytes, or to 0 if the length is unknown.
	Bodies map[string]int
	// Known is false when Pointers and Bodies may differ from what the dict holds.
	Known bool
	// State is the encoded configuration that Pointers and Bodies describe. It speeds up Diff, which then examines only the objects that
	// differ from it. If State is the zero value, or if Known is false, Diff examines every object.
	State luastate.State
	// Revision is the number of the last committed push.
	Revision uint64
	// LuaBuild identifies the Lua files that the proxy runs, and Schema is the version of the data format that they understand.
	LuaBuild string
	Schema   int
	// BootID changes whenever the dict is recreated.
	BootID string
	// StateBytes is the capacity of the dict; 0 when unknown, or when there is none.
	StateBytes int64
	// MemoryRefused reports that the proxy rejected the last push with HTTP 507, because the dict was full.
	MemoryRefused bool
}

// Desired is what the proxy should have.
type Desired struct {
	// Config was rendered for a dict of StateBytes.
	Config nginxconf.Config
	State  luastate.State
	// LuaBuild is the build of the Lua files that Config loads.
	LuaBuild string
	// StateBytes is the size of the dict in Config: the configured one, or the applied one when that
	// is larger (a dict never shrinks while its proxy lives).
	StateBytes int64
}

// Plan says what to do: first reload if Reload is not empty, and then push if Push is set.
type Plan struct {
	// Reload lists the reasons, each once, in the order of Reasons.
	Reload []Reason
	// StateBytes is the dict size to write into nginx.conf. It is at least Applied.StateBytes and Desired.StateBytes. It is larger if the
	// desired state needs more room, and Reload then contains Resize.
	StateBytes int64
	Push       bool
	// Delta holds the changes to push, relative to Applied. If a reload recreates the dict, compute it again with Changes.
	Delta Delta
}

// IsEmpty reports whether the proxy is already up to date.
func (p Plan) IsEmpty() bool { return len(p.Reload) == 0 && !p.Push }

// Diff plans the change from applied to desired. If Applied.Known is false, the delta is computed against whatever Applied holds,
// and Push is set even for an empty delta, because its commit makes the state known.
func Diff(applied Applied, desired Desired) Plan {
	p := Plan{Delta: applied.changes(desired.State)}
	p.StateBytes = desiredDictBytes(applied, desired, p.Delta)
	p.Reload = reloadReasons(applied, desired, p.StateBytes)
	p.Push = !p.Delta.Empty() || !applied.Known
	return p
}

// reloadReasons lists the reasons for a reload, if there are any. neededBytes is the size that the shared dict should have.
func reloadReasons(applied Applied, desired Desired, neededBytes int64) []Reason {
	var reasons []Reason
	add := func(r Reason, due bool) {
		if due {
			reasons = append(reasons, r)
		}
	}
	configUnknown := applied.Config.Generation == ""
	add(FirstStart, configUnknown)
	if applied.LuaBuild != "" {
		add(LuaVersion, applied.LuaBuild != desired.LuaBuild || applied.Schema != luastate.Schema)
	}
	if !configUnknown {
		listenersChanged := !slices.Equal(applied.Config.Listeners, desired.Config.Listeners)
		firstPassthroughHost := desired.Config.Passthrough && !applied.Config.Passthrough
		add(Listener, listenersChanged || firstPassthroughHost)
		hasNewProfile, hasNewIdentity := newProfiles(applied.Config, desired.Config)
		firstConcurrencyLimit := desired.Config.Limited && !applied.Config.Limited
		add(NewProfile, hasNewProfile || firstConcurrencyLimit)
		add(NewIdentity, hasNewIdentity)
		add(HostTLS, len(ChangedHandshakes(applied.Config.HostTLS, desired.Config.HostTLS)) > 0)
		// A log phase that is no longer needed stays until the next reload: it costs less than a reload.
		add(LogPhase, desired.Config.LogPhase && !applied.Config.LogPhase)
		add(GlobalSetting, applied.Config.Globals != desired.Config.Globals)
	}
	// If a running proxy has not reported the size of its dict, assume the configured size.
	currentBytes := applied.StateBytes
	if currentBytes == 0 && !configUnknown {
		currentBytes = desired.StateBytes
	}
	add(Resize, currentBytes > 0 && neededBytes > currentBytes)
	return reasons
}

// newProfiles reports whether nginx.conf needs new profiles (locations with their own proxy settings). A profile with a new TLS
// identity for backend connections sets the second result, and any other new profile sets the first. Profiles that are no longer used
// are ignored, because they cost nothing until the next reload.
func newProfiles(applied, desired nginxconf.Config) (hasNewProfile, hasNewIdentity bool) {
	// Profiles maps each profile's name to a hash of its text in nginx.conf, and ProfileList holds the profiles themselves.
	if maps.Equal(applied.Profiles, desired.Profiles) {
		return false, false // a shortcut, because Profile.Name is expensive
	}
	knownIdentities := map[model.IdentityID]bool{"": true} // "" stands for a profile without a TLS identity
	identityByProfile := map[string]model.IdentityID{}
	for _, p := range applied.ProfileList {
		knownIdentities[p.Identity] = true
	}
	for _, p := range desired.ProfileList {
		identityByProfile[p.Name()] = p.Identity
	}
	for name, hash := range desired.Profiles {
		if appliedHash, ok := applied.Profiles[name]; ok && appliedHash == hash {
			continue
		}
		if knownIdentities[identityByProfile[name]] {
			hasNewProfile = true
		} else {
			hasNewIdentity = true
		}
	}
	return hasNewProfile, hasNewIdentity
}
