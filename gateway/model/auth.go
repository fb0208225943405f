package model

import "time"

// Auth is the step that authenticates requests. At least one of Password and External is set.
type Auth struct {
	// Any admits a request that passes one check. Otherwise it must pass all, and Route.Clients too.
	Any bool `json:",omitzero"`
	// ByAddress, with Any, admits Route.Clients without another check.
	ByAddress bool          `json:",omitzero"`
	Password  *PasswordAuth `json:",omitzero"`
	External  *ExternalAuth `json:",omitzero"`
}

// Kind implements Step.
func (Auth) Kind() string { return "auth" }

// PasswordAuth is basic (RFC 7617) or digest (RFC 7616) authentication.
type PasswordAuth struct {
	Digest bool   `json:",omitzero"`
	Realm  string // without control characters
	Users  UsersID
	// Namespace is whose turn a slow hash takes.
	Namespace string
}

// ExternalAuth asks a server about each request: 2xx admits it, 401 and 403 refuse it, and anything else ends in 500.
type ExternalAuth struct {
	Server  Remote
	Method  string
	Timeout time.Duration
	// Headers are set on the request to the server; a later one replaces an earlier one, and an empty value removes the header.
	Headers []TemplateHeader `json:",omitzero"`
	// ResponseHeaders are copied from the server's answer to the request. What the client sent under these names is removed.
	ResponseHeaders []string `json:",omitzero"`
	// KeptHeaders of the answer are kept for Program.FromAuth. They are in lower case, with "_" for "-".
	KeptHeaders []string `json:",omitzero"`
	// SignIn is where clients are redirected instead of getting 401.
	SignIn Template `json:",omitzero"`
	// AlwaysSetCookie passes the server's cookies to the client with errors, too.
	AlwaysSetCookie bool      `json:",omitzero"`
	Keepalive       Keepalive `json:",omitzero"`
	Cache           AuthCache `json:",omitzero"`
}

// Keepalive says how connections to a peer are kept. The zero value keeps none.
type Keepalive struct {
	Connections int // idle ones, for each worker and peer
	Requests    int // on one connection
	Idle        time.Duration
}

// AuthCache says which requests share an answer of the server. The zero value caches nothing.
type AuthCache struct {
	Key Template
	// Scope is a hash of the object, the path and the settings. Answers are never shared between scopes.
	Scope string
	// Times are searched in order.
	Times []CacheTime
}

// CacheTime is how long answers with a status are kept. Status 0 stands for any.
type CacheTime struct {
	Status int
	For    time.Duration
}
