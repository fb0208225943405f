package api

import (
	"context"
	"net/http"
	"slices"

	"headgate/internal/socket"
)

// Role determines which API operations a caller may use.
type Role string

// The roles, from the least to the most privileged. Each role includes the rights of all earlier roles.
const (
	Anonymous Role = ""        // may log in
	Metrics   Role = "metrics" // may scrape the remote metrics endpoint (metrics.remote.listen)
	Viewer    Role = "viewer"  // may read
	Admin     Role = "admin"   // may change settings and apply manifests
	Local     Role = "local"   // connected through the daemon's Unix socket; may also issue credentials
)

// Includes reports whether r has all rights of the other role.
func (r Role) Includes(other Role) bool {
	order := []Role{Anonymous, Metrics, Viewer, Admin, Local}
	return slices.Index(order, r) >= slices.Index(order, other)
}

// Caller identifies the user or token that sent an API request.
type Caller struct {
	Name string `json:"name"`
	Role Role   `json:"role"`
	// Owner is true if root or the daemon's own user connected through the admin socket. Only such callers may install code.
	Owner bool `json:"-"`
	// Revoked reports whether the credential has become invalid since the request began, so that an event stream can end.
	// It is nil if the credential cannot be revoked.
	Revoked func() bool `json:"-"`
}

// LocalCaller identifies the sender of a request on the daemon's Unix socket, the admin socket.
// Anyone who can open that socket may call every operation.
func LocalCaller(r *http.Request) Caller {
	return Caller{Name: socket.Caller(r), Role: Local, Owner: socket.FromOwner(r)}
}

// Exchange gives a handler access to the caller and the raw HTTP request.
type Exchange struct {
	Caller  Caller
	Request *http.Request
	Header  http.Header
}

type exchangeKey struct{}

// ExchangeOf returns the Exchange that the server has stored in a handler's context.
func ExchangeOf(ctx context.Context) Exchange {
	e, _ := ctx.Value(exchangeKey{}).(Exchange)
	return e
}
