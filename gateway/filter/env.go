package filter

import (
	"errors"
	"maps"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Env is the context in which a filter is resolved, which means that the Secrets, Services and other objects that it names are looked up.
//
// The filter of an Ingress or route object is resolved for each path. The filter of an EdgePolicy is resolved once for all its routes,
// so Path and Route are nil then.
type Env struct {
	World
	Claim *claim.Claim // the parsed Ingress, route object or EdgePolicy
	Path  *claim.Path  // the path of that object for which Route is being built
	// Route has the backend's settings and the filters that were resolved so far. A filter may change the route's Profile
	// (its buffer, protocol and TLS settings), but a new profile requires a reload of nginx.
	Route *model.Route
	// UsesErrorBackend is set if the path's Service is missing, and the Service for its error pages responds instead.
	UsesErrorBackend bool
	Options
	Memo Memo
}

// Options describe what the administrator's configuration allows and what this host supports.
type Options struct {
	AllowedResponseHeaders []string // the response headers that objects may set
	// ErrorBackend is the Service for the error pages of objects that name none; the zero value means the gateway's own pages.
	ErrorBackend snapshot.Key
	Firewall     FirewallOptions
	// NoCountriesReason says why the country of a client cannot be found; "" if it can.
	NoCountriesReason string
}

// FirewallOptions describe which parts of ModSecurity are installed on this host, and how it is used.
type FirewallOptions struct {
	HasModule    bool `json:"HasModule"`
	HasCoreRules bool `json:"HasCoreRules"`
	// Required makes paths fail closed if they enable a part of ModSecurity that is not installed.
	Required bool `json:"Required"`
	Block    bool `json:"Block"` // reject suspicious requests, instead of only logging them
}

// World gives a filter access to other objects. gateway/compose implements it and records every lookup, so that the daemon
// watches the object and resolves the filter again when the object changes. A claim.Setting argument identifies the field that
// references the object. Unless noted otherwise, a returned error has already been reported as a problem of that field.
type World interface {
	// Secret returns an Opaque Secret from the namespace of the object being resolved.
	// content describes the expected contents for error messages, such as "the users".
	Secret(ref claim.Ref, setting claim.Setting, content string) (*snapshot.Secret, error)
	// ConfigMap returns a ConfigMap of at most claim.MaxConfigMapBytes.
	ConfigMap(claim.Ref, claim.Setting) (*snapshot.ConfigMap, error)
	// LargeConfigMap returns a ConfigMap of up to 64 KiB. Its content should be sent to the proxy with Share.
	LargeConfigMap(claim.Ref, claim.Setting) (*snapshot.ConfigMap, error)
	// OptionalConfigMap is for settings that do not restrict access. It returns nil if the reference is empty.
	// It also returns nil, with a warning, if the administrator has not allowed the use of the ConfigMap.
	OptionalConfigMap(claim.Ref, claim.Setting) (*snapshot.ConfigMap, error)
	// Backend returns the upstream of a Service port that the filter calls, such as a mirror.
	Backend(claim.Callee) (model.UpstreamID, error)
	// UpstreamOfFirstPort returns the upstream of a Service's first TCP port, for fetching error pages. If there is no such port, it reports a
	// warning and returns "".
	//
	// protected is true if the Service is the backend of this path, or of any path with access control. A request that the gateway has denied
	// must not reach such a Service, not even for an error page. An ExternalName Service is also protected if its target is.
	UpstreamOfFirstPort(snapshot.Key, claim.Setting) (id model.UpstreamID, protected bool)
	// ResolveRemoteURL finds the upstream behind a URL, such as auth-url. If this gateway itself serves the URL, the result tells the proxy to
	// call that route internally. The problems are not reported yet, so that the caller can add to their messages.
	ResolveRemoteURL(*claim.URL, claim.Setting) (model.Remote, []problem.Problem, error)
	// IdentityProviderUpstream is like ResolveRemoteURL, but never calls a route internally. If this gateway serves the URL, the proxy
	// connects over TLS like any client. The caller reports the problems. Any problem but a warning means that the server cannot be used.
	IdentityProviderUpstream(*claim.URL, claim.Setting) (model.UpstreamID, []problem.Problem)
	// OwnListenerUpstream is for a URL such as https://login.shop.test, whose hostname does not exist in DNS and whose port is one of the
	// gateway's. It returns an upstream that leads to the HTTPS listener of this edge host. For any other URL, it returns "".
	OwnListenerUpstream(*claim.URL) model.UpstreamID
	// Provider returns the data that the daemon has fetched from an identity provider, or nil.
	Provider(id string) *snapshot.Provider

	Plugin(name string) *snapshot.Plugin

	// Share sends a large value, such as a key set, to the proxy once, so that many routes can refer to it by name.
	// The name must begin with a prefix that the filter declares in Kind.Shared.
	// value is only called if no other route has shared that name yet.
	Share(name string, value func() any)
	// ShareAllowList pushes a list of client IPs to the proxy and returns its name. It returns "" for nil.
	ShareAllowList(*model.IPAllowList) string
	// DependOn records what the route needs for TLS, so that headgate can warn before it expires.
	DependOn(...model.TLSDependency)
	SetProxySettings(*claim.Proxying)
	Report(problem.Problem)
}

func (e *Env) Warn(setting claim.Setting, reason problem.Reason, message string) {
	e.Report(e.Claim.Warning(setting.Field, reason, message))
}

// Refuse reports an unusable setting that makes the paths fail closed. It returns the error that Resolve should return.
func (e *Env) Refuse(setting claim.Setting, reason problem.Reason, message string) error {
	return e.RefuseMissing(setting, reason, problem.Ref{}, message)
}

func (e *Env) RefuseMissing(setting claim.Setting, reason problem.Reason, missing problem.Ref, message string) error {
	message = setting.Title + ": " + message
	p := e.Claim.Problem(setting.Field, reason, message)
	p.Missing = missing
	// Tell the user the consequence of the problem. For an EdgePolicy (Path is nil), the consequence depends on the block that has failed, so
	// gateway/compose adds it later.
	if e.Path != nil {
		p = p.WithOutcome(problem.PathsClosed)
	}
	e.Report(p)
	return errors.New(message)
}

func (e *Env) RefuseConfigMap(key snapshot.Key, setting claim.Setting, message string) error {
	summary := "ConfigMap " + key.String() + " cannot be used"
	_ = e.Refuse(setting, problem.InvalidConfigMap, summary+": "+message)
	return errors.New(summary)
}

// Memo caches the results of parsing objects, such as a Secret with passwords, because many paths may use the same object.
type Memo map[memoKey]memoized

type memoKey struct{ object, variant any }

type memoized struct {
	value any
	err   error
}

// ParseOnce returns the result of parse, and caches it for this version of the object. If the result also depends on something else, such
// as the format in which a Secret is parsed, pass that as variant, which must be comparable. parse must not use the Env.
func ParseOnce[T any](e *Env, object snapshot.Object, variant any, parse func() (T, error)) (T, error) {
	key := memoKey{object: object, variant: variant}
	if _, known := e.Memo[key]; !known {
		value, err := parse()
		e.Memo[key] = memoized{value: value, err: err}
	}
	return e.Memo[key].value.(T), e.Memo[key].err
}

// Prune shrinks the cache after the configuration has been built. It keeps only the successful results for Secrets that are still in
// use, because Secrets may be large and slow to parse.
func (m Memo) Prune(inUse func(*snapshot.Secret) bool) {
	maps.DeleteFunc(m, func(key memoKey, result memoized) bool {
		secret, isSecret := key.object.(*snapshot.Secret)
		return !isSecret || result.err != nil || !inUse(secret)
	})
}
