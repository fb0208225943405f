package api

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"reflect"
	"strings"
	"time"

	"headgate/api/audit"
)

// A write may have to wait for a slow reload of nginx. The limit is shorter than the one minute that the commands wait for a response.
const writeOperationTimeout = 50 * time.Second

// Server routes API requests to their operations. It checks roles, but leaves authentication to the code that calls Serve.
type Server struct {
	mux   *http.ServeMux
	trail *audit.Trail
}

// NewServer returns a server for the operations and for the event stream. It panics if two operations have the same route.
func NewServer(operations []Operation, events *Events, trail *audit.Trail) *Server {
	s := &Server{mux: http.NewServeMux(), trail: trail}
	for _, operation := range operations {
		if operation.IsEvent() {
			continue // A type of server-sent event has no route of its own.
		}
		s.mux.Handle(operation.Method+" "+Prefix+operation.Path, s.jsonHandler(operation))
	}
	eventsPath := Prefix + Stream().Path
	s.mux.Handle("GET "+eventsPath, newStreamHandler(operations, events))
	s.mux.HandleFunc("/", s.serveUnknownRoute)
	return s
}

func (s *Server) jsonHandler(o Operation) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		out, err := s.runAndAudit(w, r, o)
		if err != nil {
			WriteError(w, err)
			return
		}
		writeJSON(w, http.StatusOK, out)
	}
}

func (s *Server) Serve(w http.ResponseWriter, r *http.Request, c Caller) {
	w.Header().Set("Cache-Control", "no-store")
	s.mux.ServeHTTP(w, withCaller(w, r, c))
}

func withCaller(w http.ResponseWriter, r *http.Request, c Caller) *http.Request {
	exchange := Exchange{Caller: c, Request: r, Header: w.Header()}
	ctx := context.WithValue(r.Context(), exchangeKey{}, exchange)
	return r.WithContext(ctx)
}

func (s *Server) runAndAudit(w http.ResponseWriter, r *http.Request, o Operation) (any, error) {
	caller := ExchangeOf(r.Context()).Caller
	input := reflect.New(o.Input.structType).Elem()
	response, err := o.run(w, r, caller, input)
	if o.changesState && caller.Role != Anonymous { // anonymous callers must not be able to flood the audit trail
		s.trail.Record(r.Context(), o.newAuditEntry(caller, input, response, err))
	}
	return response, err
}

type outcomeReporter interface{ Outcome() string }

func (o Operation) newAuditEntry(caller Caller, input reflect.Value, response any, err error) audit.Entry {
	entry := audit.Entry{Who: caller.Name, Action: o.ID, Detail: o.Input.formatForAudit(input)}
	if err != nil {
		// Record only the message. The error's Details may quote a manifest that contains secrets.
		entry.Error = asError(err).Message
		return entry
	}
	if reporter, ok := response.(outcomeReporter); ok {
		entry.Detail = strings.TrimSpace(entry.Detail + " " + reporter.Outcome())
	}
	return entry
}

func (o Operation) run(w http.ResponseWriter, r *http.Request, caller Caller, input reflect.Value) (any, error) {
	if err := o.authorizeAndParse(r, caller, input); err != nil {
		return nil, err
	}
	maxBytes := int64(maxBodyBytes)
	if caller.Role == Anonymous {
		maxBytes = maxAnonymousBodyBytes
	}
	if err := o.Input.readBody(w, r, input, maxBytes); err != nil {
		return nil, err
	}
	if !o.changesState {
		return o.handler(r.Context(), input)
	}
	// A change must not stop halfway because the client has disconnected.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), writeOperationTimeout)
	defer cancel()
	return o.handler(ctx, input)
}

func (o Operation) authorizeAndParse(r *http.Request, caller Caller, input reflect.Value) error {
	// Parse first, so that the audit trail shows the parameters of a denied request too.
	parseErr := o.Input.parseParameters(r, input)
	if !caller.Role.Includes(o.RequiredRole) {
		return o.accessDeniedError(caller)
	}
	return parseErr
}

func (o Operation) accessDeniedError(caller Caller) error {
	if caller.Role == Anonymous {
		return Errorf(http.StatusUnauthorized, "no valid credentials: open the link that `headgate dashboard` prints, "+
			"or send \"Authorization: Bearer TOKEN\" with a token from `headgate token create`")
	}
	if o.RequiredRole == Local {
		return Errorf(http.StatusForbidden, "%s is served on the admin socket only: run the command on the host", o.ID)
	}
	return Errorf(http.StatusForbidden, "%s needs the role %s, and you have the role %s", o.ID, o.RequiredRole, caller.Role)
}

// NoSuchOperation is the error message for an unknown path. Do not change it: the CLI compares responses with this text.
const NoSuchOperation = "no such operation: " + Prefix + "/openapi.json lists them"

// Unlike ServeMux, serveUnknownRoute responds in JSON.
func (s *Server) serveUnknownRoute(w http.ResponseWriter, r *http.Request) {
	var allowed []string
	// The pattern "/" is this handler itself, so it means that the method has no route.
	probe := r.Clone(r.Context())
	for _, method := range []string{http.MethodGet, http.MethodPost, http.MethodPut, http.MethodDelete} {
		probe.Method = method
		if _, pattern := s.mux.Handler(probe); pattern != "/" {
			allowed = append(allowed, method)
		}
	}
	if len(allowed) == 0 {
		WriteError(w, &Error{Status: http.StatusNotFound, Message: NoSuchOperation})
		return
	}
	w.Header().Set("Allow", strings.Join(allowed, ", "))
	WriteError(w, Errorf(http.StatusMethodNotAllowed, "this path does not take %s: use %s", r.Method, strings.Join(allowed, " or ")))
}

func asError(err error) *Error {
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	return &Error{Status: http.StatusInternalServerError, Message: err.Error()}
}

// WriteError sends err as a JSON response. The status is 500 unless err is an *Error.
func WriteError(w http.ResponseWriter, err error) {
	e := asError(err)
	if e.Status == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", `Bearer realm="headgate"`)
	}
	writeJSON(w, e.Status, e)
}

func writeJSON(w http.ResponseWriter, status int, v any) {
	body, err := json.Marshal(v)
	if err != nil {
		WriteError(w, err)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	setWriteDeadline(w)
	w.WriteHeader(status)
	_, _ = w.Write(append(body, '\n')) // fails only if the client is gone
}

// setWriteDeadline keeps a client that stops reading from holding its connection forever.
func setWriteDeadline(w http.ResponseWriter) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(sendTimeout)) // fails only without a connection
}
