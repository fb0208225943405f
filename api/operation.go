// Package api turns a table of typed operations into the HTTP API under /api/v1. It decodes requests, checks the caller's role,
// records changes in the audit trail, and streams events. It has no answers of its own and authenticates nobody: daemon
// fills the table, and api/dashboard or the admin socket says who calls. api/spec describes the same table as OpenAPI.
package api

import (
	"context"
	"fmt"
	"net/http"
	"reflect"
	"strings"
	"time"
)

// Prefix begins every path.
const Prefix = "/api/v1"

// Operation is a row of the table: a request with its answer, or a type of event.
type Operation struct {
	ID, Summary string
	// Method and Path are as in a pattern of http.ServeMux, without Prefix. Both are "" for an event.
	Method, Path string
	Needs        Role
	Input        Input
	Answer       reflect.Type

	audited  bool
	call     func(ctx context.Context, in reflect.Value) (any, error)
	poll     func(context.Context) (any, error)
	interval time.Duration
}

// None is the input of an operation without parameters, or an empty answer.
type None struct{}

// Read makes an operation that changes nothing. route is such as "GET /peers/{upstream}". For In, see Input.
func Read[In, Out any](id, route, summary string, handle func(context.Context, In) (Out, error)) Operation {
	method, path, _ := strings.Cut(route, " ")
	return Operation{
		ID: id, Summary: summary, Method: method, Path: path, Needs: Viewer,
		Input: inputOf(reflect.TypeFor[In]()), Answer: reflect.TypeFor[Out](),
		call: func(ctx context.Context, in reflect.Value) (any, error) { return handle(ctx, in.Interface().(In)) },
	}
}

// Write makes an operation that changes something. It needs the role Admin, and runs to its end even if the client leaves.
// The audit trail gets its parameters, its JSON body unless that is Confidential, and the Outcome of an answer that has such a method.
func Write[In, Out any](id, route, summary string, handle func(context.Context, In) (Out, error)) Operation {
	o := Read(id, route, summary, handle)
	o.Needs = Admin
	o.audited = true
	return o
}

// For returns the operation with another required role.
func (o Operation) For(role Role) Operation {
	o.Needs = role
	return o
}

// Event declares a type of event that is sent by Events.Publish.
func Event[T any](name, summary string) Operation {
	return Operation{ID: name, Summary: summary, Answer: reflect.TypeFor[T]()}
}

// Poll declares a type of event that carries a current value. get is called at most once per interval, and only while a stream
// wants the value. A stream gets it at its start and whenever it differs. An error skips one turn.
func Poll[T any](name, summary string, interval time.Duration, get func(context.Context) (T, error)) Operation {
	o := Event[T](name, summary)
	o.interval, o.poll = interval, func(ctx context.Context) (any, error) { return get(ctx) }
	return o
}

// IsEvent reports whether the row is a type of event.
func (o Operation) IsEvent() bool { return o.Method == "" }

// Error is the body of every answer with a status of 400 or above.
type Error struct {
	Status  int    `json:"-"`
	Message string `json:"error"`
	// Details lists the single mistakes, if there may be several.
	Details []string `json:"details,omitempty"`
}

func (e *Error) Error() string {
	return strings.Join(append([]string{e.Message}, e.Details...), "\n  ")
}

// Errorf makes an error with an HTTP status. Any other error of a handler is answered with 500.
func Errorf(status int, format string, args ...any) error {
	return &Error{Status: status, Message: fmt.Sprintf(format, args...)}
}

func badRequest(format string, args ...any) error {
	return Errorf(http.StatusBadRequest, format, args...)
}
