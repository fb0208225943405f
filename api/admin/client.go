package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"headgate/api"
	"headgate/internal/socket"
)

// ErrRefused means that the daemon responded with an error.
var ErrRefused = errors.New("the daemon cannot answer")

// maxResponseBytes is enough for a status with 100,000 problems.
const maxResponseBytes = 64 << 20

const readTimeout, changeTimeout = 10 * time.Second, time.Minute

// Daemon returns the peer behind the admin socket.
func Daemon(runtimeDir string, timeout time.Duration, maxBytes int64) socket.Peer {
	return socket.Peer{Socket: SocketPath(runtimeDir), Name: "headgate daemon", Unit: "headgate", Timeout: timeout, MaxBytes: maxBytes}
}

// Request is an HTTP request to the daemon.
type Request struct {
	Method string // GET if empty
	Path   string // including the query
	Header http.Header
	Body   any // encoded as JSON, except that api.YAML is sent as it is; nil for no body
	// Timeout defaults to 10 s for GET, and to one minute for other methods.
	Timeout time.Duration
}

// Call sends a request for "/api/v1" + r.Path over the admin socket, and decodes the JSON body into response.
// The error of a failed request wraps socket.ErrUnreachable or ErrRefused.
func Call(ctx context.Context, runtimeDir string, r Request, response any) error {
	r.Path = api.Prefix + r.Path
	body, err := Send(ctx, runtimeDir, r)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(body, response); err != nil {
		return fmt.Errorf("decode the answer from %s: %w", SocketPath(runtimeDir), err)
	}
	return nil
}

// FetchStatus returns the daemon's status.
// The error wraps socket.ErrUnreachable if no daemon runs, or if the caller may not open the socket.
func FetchStatus(ctx context.Context, runtimeDir string) (Status, error) {
	return fetchStatusAt(ctx, runtimeDir, "/v1/status")
}

func fetchStatusAt(ctx context.Context, runtimeDir, path string) (s Status, err error) {
	body, err := Send(ctx, runtimeDir, Request{Path: path})
	if errors.Is(err, ErrRefused) {
		return s, Daemon(runtimeDir, readTimeout, maxResponseBytes).Unreachable(err)
	} else if err != nil {
		return s, err
	}
	if err := json.Unmarshal(body, &s); err != nil {
		return s, fmt.Errorf("decode the status from %s: %w", SocketPath(runtimeDir), err)
	}
	return s, nil
}

// AppliedStateTimeout is the timeout of a request for the applied state. It is long because the daemon responds only after a running
// reload of nginx, which can take many seconds on a large site or a busy host.
const AppliedStateTimeout = time.Minute

// FetchApplied returns the state that the daemon has applied, for `headgate diff`. pointer is the name of one object of that state,
// such as "host/shop.example.com". If it is empty, the result is a summary of all objects.
func FetchApplied(ctx context.Context, runtimeDir, pointer string) ([]byte, error) {
	return Send(ctx, runtimeDir, Request{Path: "/v1/applied?pointer=" + url.QueryEscape(pointer), Timeout: AppliedStateTimeout})
}

// Send sends a request for exactly r.Path, without the API's prefix, and returns the undecoded response body.
func Send(ctx context.Context, runtimeDir string, r Request) ([]byte, error) {
	content, isYAML := r.Body.(api.YAML)
	if !isYAML && r.Body != nil {
		var err error
		if content, err = json.Marshal(r.Body); err != nil {
			return nil, fmt.Errorf("encode the request: %w", err)
		}
	}
	timeout := changeTimeout
	if r.Method == "" || r.Method == http.MethodGet {
		timeout = readTimeout
	}
	daemon := Daemon(runtimeDir, cmp.Or(r.Timeout, timeout), maxResponseBytes)
	response, err := daemon.Call(ctx, socket.Request{Method: r.Method, Path: r.Path, Header: r.Header, Body: content})
	if refused, ok := errors.AsType[*socket.RefusedError](err); ok {
		return nil, errorFromResponse(refused.Status, refused.Body)
	}
	if errors.Is(err, fs.ErrNotExist) {
		if pid := socket.LockHolderPID(lockPath(daemon.Socket)); pid != "" {
			err = daemon.Unreachable(
				fmt.Errorf("PID %s runs, but somebody removed its admin socket: restart the daemon; traffic goes on meanwhile", pid))
		}
	}
	return response.Body, err
}

func errorFromResponse(status int, body []byte) error {
	var apiError api.Error
	if err := json.Unmarshal(body, &apiError); err == nil {
		apiError.Status = status
		if apiError.Message == api.NoSuchOperation {
			apiError.Message = "the daemon does not know this request; if `headgate status` shows an older version, restart the daemon"
		}
		message := stripControlCharacters(apiError.Error())
		return apiRefusal{refusal: refusal(message), cause: &apiError}
	}
	if status == http.StatusNotFound { // a 404 that is not JSON comes from a daemon that lacks this path
		return errDaemonTooOld
	}
	return fmt.Errorf("%w: %s", ErrRefused, OneLine(strings.TrimSpace(string(body))))
}

type refusal string

func (r refusal) Error() string { return string(r) }
func (refusal) Unwrap() error   { return ErrRefused }

// apiRefusal is a refusal that also wraps the *api.Error, so that a caller can get the HTTP status with errors.As.
type apiRefusal struct {
	refusal
	cause *api.Error
}

func (r apiRefusal) Unwrap() []error { return []error{r.refusal, r.cause} }

const errDaemonTooOld refusal = "the daemon cannot answer: its version does not have this command; " +
	"restart the daemon so that it runs the installed version"

func stripControlCharacters(text string) string {
	lines := slices.Collect(strings.SplitSeq(text, "\n"))
	for i := range lines {
		lines[i] = OneLine(lines[i])
	}
	return strings.Join(lines, "\n")
}
