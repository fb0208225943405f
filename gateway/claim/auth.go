package claim

import "headgate/gateway/model"

// Auth asks for authentication. At least one of Password and External is set.
type Auth struct {
	// Any and ByAddress are those of model.Auth.
	Any, ByAddress bool
	Password       *PasswordAuth
	External       *ExternalAuth
	// Except are the beginnings of paths, as rules write them, that need no authentication.
	Except []string
}

// PasswordAuth checks passwords against the users in a Secret.
type PasswordAuth struct {
	Digest bool
	Realm  string
	Secret Ref
	// Map means that each key of the Secret is a user.
	Map bool
}

// ExternalAuth asks a server. gateway/compose adds Server, Timeout and the scope of the cache to the embedded settings.
type ExternalAuth struct {
	model.ExternalAuth
	URL *URL
	// HeadersFrom names a ConfigMap with more headers for the server.
	HeadersFrom Ref
	// Global is set if the administrator's configuration asks for it, and not the object.
	Global bool
}

// ClientLimits limits each client address. gateway/compose adds Zone and Exempt to the embedded settings.
type ClientLimits struct {
	model.ClientLimits
	// Allowlist are the clients that are not counted; nil means none.
	Allowlist *model.Clients
}

// AuthzCheck asks a backend about each request. gateway/compose adds To to the embedded settings.
type AuthzCheck struct {
	model.AuthzCheck
	Callee
}
