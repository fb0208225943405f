package filter

import (
	"errors"
	"maps"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Env is where a filter is resolved: one path of one object, and the route that it becomes. For the Resolve of a policy's filter, Claim
// stands for the policy, and Path and Route are nil.
type Env struct {
	World
	Claim *claim.Claim
	Path  *claim.Path
	// Route has its backend's settings and the filters so far. A filter may change its Profile, at the cost of a reload.
	Route *model.Route
	// OnStandby is set if the Service of the path is missing, and that of its error pages answers instead.
	OnStandby bool
	Options
	Memo Memo
}

// Options are what the administrator's configuration and the host allow.
type Options struct {
	AllowedResponseHeaders []string
	// ErrorBackend is the Service for the error pages of objects that name none; the zero value means the gateway's own pages.
	ErrorBackend snapshot.Key
	Firewall     FirewallOptions
	// NoCountries says why the country of a client cannot be found; "" if it can.
	NoCountries string
}

// FirewallOptions say what this host has of ModSecurity, and how it is used.
type FirewallOptions struct {
	HasModule    bool `json:"HasModule"`
	HasCoreRules bool `json:"HasCoreRules"`
	// Required closes paths that ask for what the host lacks.
	Required bool `json:"Required"`
	Block    bool `json:"Block"`
}

// World is the only way to other objects. gateway/compose implements it and records each read, so that the daemon watches the object
// and a change of it resolves the filter again. A Setting is the field that names the object. Errors have been reported about it.
type World interface {
	// Secret returns a Secret of type Opaque in the namespace of the claim. content says what belongs in it: "the users".
	Secret(ref claim.Ref, setting claim.Setting, content string) (*snapshot.Secret, error)
	// ConfigMap returns one of at most claim.MaxConfigMapBytes.
	ConfigMap(claim.Ref, claim.Setting) (*snapshot.ConfigMap, error)
	// LargeConfigMap returns one of up to 64 KiB, whose content goes to Share.
	LargeConfigMap(claim.Ref, claim.Setting) (*snapshot.ConfigMap, error)
	// OptionalConfigMap is for settings that keep nobody out. It returns nil if there is no name, and with a warning while the
	// administrator has not allowed the ConfigMap.
	OptionalConfigMap(claim.Ref, claim.Setting) (*snapshot.ConfigMap, error)
	// Backend returns the upstream of a port of a Service.
	Backend(claim.Callee) (model.UpstreamID, error)
	// FirstPort returns the upstream of the first TCP port of a Service, or "" with a warning. protected is set if the Service, or one
	// that it names as an ExternalName, is behind this path or a protected one.
	FirstPort(snapshot.Key, claim.Setting) (id model.UpstreamID, protected bool)
	// Remote finds the upstream behind a URL. The caller completes the problems and reports them.
	Remote(*claim.URL, claim.Setting) (model.Remote, []problem.Problem, error)
	// Server is Remote for a server that is contacted as any client would do it, so over TLS even if it is this gateway. A problem that is
	// no warning means that it cannot be. The caller reports them.
	Server(*claim.URL, claim.Setting) (model.UpstreamID, []problem.Problem)
	// OwnListener returns an upstream that leads to the HTTPS listener of this edge host, for an https URL on one of the gateway's ports
	// whose host does not exist in DNS. It returns "" for any other URL.
	OwnListener(*claim.URL) model.UpstreamID
	// Provider returns what the daemon has fetched of an identity provider, or nil.
	Provider(id string) *snapshot.Provider

	// Plugin returns one that is installed on this host, or nil.
	Plugin(name string) *snapshot.Plugin

	// Share has a value pushed under a name of one of Kind.Shared. value is called only if no route has shared it yet.
	Share(name string, value func() any)
	// ShareClients has a list of addresses pushed, and returns its name, or "" for nil.
	ShareClients(*model.Clients) string
	// Tune lays settings over those of Env.Route.
	Tune(*claim.Proxying)
	Report(problem.Problem)
}

// Warn reports a setting that the paths are served in spite of.
func (e *Env) Warn(s claim.Setting, reason problem.Reason, message string) {
	e.Report(e.Claim.Warning(s.Field, reason, message))
}

// Refuse reports a setting that closes the paths, and returns the error for Resolve.
func (e *Env) Refuse(s claim.Setting, reason problem.Reason, why string) error {
	return e.RefuseMissing(s, reason, problem.Ref{}, why)
}

// RefuseMissing is Refuse for a setting that references a missing object.
func (e *Env) RefuseMissing(s claim.Setting, reason problem.Reason, missing problem.Ref, why string) error {
	why = s.Title + ": " + why
	p := e.Claim.Problem(s.Field, reason, why)
	p.Missing = missing
	if e.Path != nil { // for a policy, the outcome depends on the block, and gateway/compose adds it
		p = p.Until(problem.PathsClosed)
	}
	e.Report(p)
	return errors.New(why)
}

// RefuseConfigMap is Refuse for the content of a ConfigMap.
func (e *Env) RefuseConfigMap(key snapshot.Key, s claim.Setting, why string) error {
	closed := "ConfigMap " + key.String() + " cannot be used"
	_ = e.Refuse(s, problem.InvalidConfigMap, closed+": "+why) // the route gets the shorter reason
	return errors.New(closed)
}

// Memo remembers what filters have made of objects, which many paths share.
type Memo map[memoKey]memoized

type memoKey struct{ object, how any }

type memoized struct {
	value any
	err   error
}

// Once calls parse unless it was called for this version of the object, and for the same how: a comparable value with all else that
// the result depends on. parse must not use the Env.
func Once[T any](e *Env, object snapshot.Object, how any, parse func() (T, error)) (T, error) {
	key := memoKey{object, how}
	if _, known := e.Memo[key]; !known {
		value, err := parse()
		e.Memo[key] = memoized{value, err}
	}
	return e.Memo[key].value.(T), e.Memo[key].err
}

// Forget ends a build. It keeps only what was made of Secrets that are still in use, because those may be large.
func (m Memo) Forget(inUse func(*snapshot.Secret) bool) {
	maps.DeleteFunc(m, func(key memoKey, result memoized) bool {
		secret, is := key.object.(*snapshot.Secret)
		return !is || result.err != nil || !inUse(secret)
	})
}
