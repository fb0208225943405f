// Package luapush is the HTTP client for the control socket of the Lua code in nginx, the proxy (docs/design/data-plane.md). It reads
// the proxy's state, and sends "pushes": updates of routes, endpoints and certificates that need no reload.
package luapush

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"time"

	"headgate/internal/socket"
)

// Config says where the control socket is and how long a call may take.
type Config struct {
	// Socket is the path of the unix socket; required. It need not exist yet.
	Socket string
	// Pusher is the name under which this process pushes, so that the proxy can tell two daemons apart. "" selects a random name.
	Pusher string
	// Timeout limits each HTTP request; 0 means 5 s. A large push consists of several requests.
	Timeout time.Duration
	// FailFastWhenFull makes a call return ErrFull at once if the proxy has no free connection. By default, the call retries until Timeout.
	FailFastWhenFull bool
}

// Client speaks to one control socket. It is safe for concurrent use.
type Client struct {
	socket  string
	pusher  string
	timeout time.Duration
	http    *http.Client

	failFastWhenFull bool
}

// These limits keep a faulty proxy from using up the daemon's memory.
const (
	maxResponseBytes = 1 << 20
	maxKeysBytes     = 256 << 20 // for the list of all stored objects
)

// New makes a client; it opens no connection.
func New(c Config) *Client {
	if c.Timeout <= 0 {
		c.Timeout = 5 * time.Second
	}
	if c.Pusher == "" {
		c.Pusher = randomName()
	}
	return &Client{
		socket:           c.Socket,
		pusher:           c.Pusher,
		timeout:          c.Timeout,
		failFastWhenFull: c.FailFastWhenFull,
		http: &http.Client{
			CheckRedirect: socket.NoRedirect,
			Transport: &http.Transport{
				DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
					ctx, cancel := context.WithTimeout(ctx, c.Timeout)
					defer cancel()
					return dialWithDropDetection(ctx, c.Socket)
				},
				// nginx closes the connection after each response, so a pool gains nothing. It would also do harm: if a request is cancelled while it
				// connects, net/http would keep the unused connection in the pool. After a reload, that open connection would keep an old worker from
				// exiting.
				DisableKeepAlives:  true,
				DisableCompression: true,
			},
		},
	}
}

func randomName() string {
	var b [8]byte
	_, _ = rand.Read(b[:]) // documented never to fail
	return hex.EncodeToString(b[:])
}

func (c *Client) Pusher() string { return c.pusher }

// Close aborts the connection attempts that net/http continues in the background after a request was canceled. There are no idle
// connections to close, but CloseIdleConnections also has this effect. The client stays usable.
func (c *Client) Close() { c.http.CloseIdleConnections() }

type controlResponse struct {
	status int
	body   []byte
}

// exitingRetryDelay is the delay before retrying a request that an exiting worker has rejected.
// Old workers still accept connections for about 0.1 s after a reload.
const exitingRetryDelay = 10 * time.Millisecond

// call retries a request that an exiting worker rejects. That is safe, because the worker has not acted on it.
func (c *Client) call(ctx context.Context, req controlRequest) (controlResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	var lastRejection controlResponse // the latest response of an exiting worker; returned if the timeout expires
	for {
		resp, err := c.retryWhileFull(ctx, req)
		wasRejectedBefore := lastRejection.status != 0
		timedOut := err != nil && ctx.Err() != nil
		if wasRejectedBefore && timedOut {
			return lastRejection, nil // The rejection says more than the timeout error.
		}
		if err != nil || !resp.isFromExitingWorker() {
			return resp, err
		}
		lastRejection = resp
		retryTimer := time.NewTimer(exitingRetryDelay)
		select {
		case <-ctx.Done():
			retryTimer.Stop()
			return lastRejection, nil
		case <-retryTimer.C:
		}
	}
}

func (r controlResponse) isFromExitingWorker() bool {
	if r.status != http.StatusServiceUnavailable {
		return false
	}
	var body struct {
		Error string `json:"error"`
	}
	return json.Unmarshal(r.body, &body) == nil && body.Error == "exiting"
}

func (c *Client) sendOnce(ctx context.Context, req controlRequest) (controlResponse, error) {
	httpRequest, err := http.NewRequestWithContext(ctx, req.method, "http://control"+req.path, bytes.NewReader(req.body))
	if err != nil {
		return controlResponse{}, fmt.Errorf("make request %s %s: %w", req.method, req.path, err)
	}
	maps.Copy(httpRequest.Header, req.header)
	res, err := c.http.Do(httpRequest)
	if err != nil {
		return controlResponse{}, fmt.Errorf("%s %s: %w", req.method, req.path, wrapUnreachable(err))
	}
	defer func() { _ = res.Body.Close() }()
	limit := req.limit
	if limit == 0 {
		limit = maxResponseBytes
	}
	body, err := io.ReadAll(io.LimitReader(res.Body, limit+1))
	if err != nil {
		return controlResponse{}, fmt.Errorf("read answer of %s %s: %w", req.method, req.path, wrapUnreachable(err))
	}
	if int64(len(body)) > limit {
		return controlResponse{}, fmt.Errorf("read answer of %s %s: more than %d bytes", req.method, req.path, limit)
	}
	return controlResponse{status: res.StatusCode, body: body}, nil
}

type controlRequest struct {
	method, path string
	header       http.Header
	body         []byte
	limit        int64 // maximum response size in bytes; 0 means maxResponseBytes
}

func wrapUnreachable(err error) error {
	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		err = urlErr.Err
	}
	return fmt.Errorf("%w: %w", ErrUnreachable, err)
}

func decodeResponse(resp controlResponse, operation string, v any) error {
	if resp.status != http.StatusOK {
		return fmt.Errorf("%s: %w", operation, parseErrorResponse(resp))
	}
	if err := json.Unmarshal(resp.body, v); err != nil {
		return fmt.Errorf("decode the answer of %s: %w", operation, err)
	}
	return nil
}
