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
	// NewProfile: a route needs a profile that is not in nginx.conf. This reason also applies when concurrency limits are used for the
	// first time.
	NewProfile Reason = "new-profile"
	// NewIdentity: TLS to backends needs a certificate, CA, name or setting that is not in nginx.conf.
	NewIdentity Reason = "new-identity"
	// HostTLS: the client CAs or the ciphers of a host changed.
	HostTLS Reason = "host-tls"
	// LogPhase: nginx.conf has no Lua handler for the log phase yet, and metrics, load balancing or health tracking now need one.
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
	// Config is the configuration that an nginx worker reported. Config.Generation, a hash of nginx.conf, is empty if the configuration is
	// unknown.
	Config nginxconf.Config
	// The shared dict stores each configuration object as a JSON body under the hash of that body.
	// Pointers maps the name of each object, such as "host/shop.example", to that hash.
	Pointers map[string]string
	// Bodies maps the hash of each body in the dict to its length in bytes, or to 0 if the length is unknown.
	Bodies map[string]int
	// Known is true if the daemon is sure that Pointers and Bodies match the dict.
	Known bool
	// State is what the daemon pushed last, and only saves time: Diff skips the objects that it shares with the desired state.
	// If this field is the zero value, or if Known is false, Diff examines every object.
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
	// DictWasFull reports that the proxy rejected the last push with HTTP 507, because the dict was full.
	DictWasFull bool
}

// Desired is what the proxy should have.
type Desired struct {
	Config nginxconf.Config
	State  luastate.State
	// LuaBuild is the build of the Lua files that Config loads.
	LuaBuild string
	// StateBytes is the size of the dict in Config. It is the configured size, or the size of the running proxy's dict if that is
	// larger, because a dict never shrinks while its proxy runs.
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

// Diff plans the change from applied to desired. If the content of the dict is uncertain, it plans a push even if it finds no
// difference, because a committed push makes the content certain again.
func Diff(applied Applied, desired Desired) Plan {
	p := Plan{Delta: applied.changes(desired.State)}
	p.StateBytes = desiredDictBytes(applied, desired, p.Delta)
	p.Reload = reloadReasons(applied, desired, p.StateBytes)
	p.Push = !p.Delta.Empty() || !applied.Known
	return p
}

func reloadReasons(applied Applied, desired Desired, neededBytes int64) []Reason {
	var reasons []Reason
	addIf := func(due bool, r Reason) {
		if due {
			reasons = append(reasons, r)
		}
	}
	configUnknown := applied.Config.Generation == ""
	addIf(configUnknown, FirstStart)
	if applied.LuaBuild != "" {
		addIf(applied.LuaBuild != desired.LuaBuild || applied.Schema != luastate.Schema, LuaVersion)
	}
	if !configUnknown {
		listenersChanged := !slices.Equal(applied.Config.Listeners, desired.Config.Listeners)
		firstPassthroughHost := desired.Config.Passthrough && !applied.Config.Passthrough
		addIf(listenersChanged || firstPassthroughHost, Listener)
		hasNewProfile, hasNewIdentity := findNewProfiles(applied.Config, desired.Config)
		firstConcurrencyLimit := desired.Config.Limited && !applied.Config.Limited
		addIf(hasNewProfile || firstConcurrencyLimit, NewProfile)
		addIf(hasNewIdentity, NewIdentity)
		addIf(len(ChangedHandshakes(applied.Config.HostTLS, desired.Config.HostTLS)) > 0, HostTLS)
		// Only adding the log phase needs a reload. If the phase becomes unnecessary, keeping it until the next reload costs less than reloading.
		addIf(desired.Config.LogPhase && !applied.Config.LogPhase, LogPhase)
		addIf(applied.Config.Globals != desired.Config.Globals, GlobalSetting)
	}
	// If a running proxy has not reported the size of its dict, assume the configured size.
	currentBytes := applied.StateBytes
	if currentBytes == 0 && !configUnknown {
		currentBytes = desired.StateBytes
	}
	hasDict := currentBytes > 0
	addIf(hasDict && neededBytes > currentBytes, Resize)
	return reasons
}

// Unused profiles are no reason to reload.
//
// A profile includes its identity: the certificate, CA and name for TLS to the backend. So renewing such a certificate creates a new
// profile too.
func findNewProfiles(applied, desired nginxconf.Config) (hasNewProfile, hasNewIdentity bool) {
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
