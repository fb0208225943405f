package api

import (
	"context"
	"net/http"
	"slices"

	"headgate/internal/socket"
)

// Role says what a caller may do. Each includes those before it.
type Role string

// The roles.
const (
	Anonymous Role = ""        // may log in
	Metrics   Role = "metrics" // may scrape metrics.remote.listen
	Viewer    Role = "viewer"  // may read
	Admin     Role = "admin"   // may change settings and apply manifests
	Local     Role = "local"   // came through the admin socket, and may issue credentials
)

func (r Role) includes(other Role) bool {
	order := []Role{Anonymous, Metrics, Viewer, Admin, Local}
	return slices.Index(order, r) >= slices.Index(order, other)
}

// Caller is who makes a request.
type Caller struct {
	Name string `json:"name"`
	Role Role   `json:"role"`
	// Owner is set for root and the daemon's own user, on the admin socket. Only they may install code.
	Owner bool `json:"-"`
	// Revoked reports whether the credential has become invalid since; nil if it cannot.
	Revoked func() bool `json:"-"`
}

// LocalCaller is the caller on the admin socket. Whoever can open the socket may call every operation.
func LocalCaller(r *http.Request) Caller {
	return Caller{Name: socket.Caller(r), Role: Local, Owner: socket.FromOwner(r)}
}

// Exchange is the HTTP side of a call, for the few handlers that need it.
type Exchange struct {
	Caller  Caller
	Request *http.Request
	Header  http.Header // of the answer
}

type exchangeKey struct{}

// ExchangeOf returns the exchange that a handler was called for.
func ExchangeOf(ctx context.Context) Exchange {
	e, _ := ctx.Value(exchangeKey{}).(Exchange)
	return e
}
