package forwarding

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/http"
	"sync"
	"time"

	"headgate/gateway/forward"
	"headgate/internal/socket"
	"headgate/internal/tick"
	"headgate/internal/wakeup"
)

const (
	// checkInterval is how often the client verifies that the VIP process still has the state that it was sent.
	checkInterval = time.Second
	// restartGrace is how long the VIP process may be unreachable before that is reported.
	restartGrace = 3 * time.Second
	callTimeout  = time.Minute
)

var errRestarted = errors.New("the VIP process has restarted")

// Client sends the desired TCP and UDP services from the daemon to the VIP process. Client sends the whole state once (PUT), and then only
// differences (PATCH). It is safe for concurrent use.
//
// Each response carries the version of the state. The next PATCH repeats that version, and gets 409 Conflict if the VIP process no longer
// has it.
type Client struct {
	process         socket.Peer
	log             *slog.Logger
	wake            chan struct{}
	verdictsChanged chan struct{}

	// patchBase is the state that the VIP process is known to have, or nil if that is unknown. The next PATCH carries the differences from
	// that state. Only Run uses these two fields.
	patchBase        *forward.Desired
	patchBaseVersion string

	mu             sync.Mutex       // guards the fields below
	desired        *forward.Desired // nil before the first Set
	attemptDone    chan struct{}    // closed when the next attempt to send has finished
	failureMessage string
	acked          *forward.Desired                // the state that the VIP process has acknowledged; nil after a failed attempt
	applied        *forward.Desired                // like acked, but also nil if an empty state could not be sent
	verdicts       map[forward.Key]forward.Verdict // for each service, whether direct server return works
}

// NewClient returns a client for the VIP process's Unix socket at path.
func NewClient(path string, log *slog.Logger) *Client {
	return &Client{
		process: socket.VIPProcess(path, callTimeout), log: log, wake: make(chan struct{}, 1), verdictsChanged: make(chan struct{}, 1),
		attemptDone: make(chan struct{}),
	}
}

// Set replaces the desired state. It waits until the kernel has that state, an attempt has failed, or ctx is cancelled. After a failure or
// a cancellation, Run keeps retrying. The caller must not modify d afterwards.
//
// Until Set is first called, the kernel keeps the services that it had before the daemon started.
func (c *Client) Set(ctx context.Context, d forward.Desired) {
	c.mu.Lock()
	if c.desired != nil && len(diffLines(*c.desired, d)) == 0 {
		c.mu.Unlock()
		return
	}
	c.desired = &d
	attemptDone := c.attemptDone
	c.mu.Unlock()
	wakeup.Send(c.wake)
	select {
	case <-attemptDone:
	case <-ctx.Done():
	}
}

// FailureMessage returns the error message if sending has been failing for more than restartGrace. It returns "" otherwise, and if there
// are no services.
func (c *Client) FailureMessage() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.failureMessage
}

func (c *Client) Needed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.desired != nil && !c.desired.Empty()
}

// IsAcknowledged reports whether the VIP process has acknowledged the desired state. An empty state counts as acknowledged even if that
// process is not running.
func (c *Client) IsAcknowledged() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.acked == c.desired // Each change stores a new pointer, so comparing the pointers is enough.
}

// HasApplied reports whether the desired state has reached the kernel. Unlike IsAcknowledged, it makes no exception for an empty state,
// because a VIP process that starts later would install the services that it has stored.
func (c *Client) HasApplied() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.applied == c.desired
}

// Run talks to the VIP process until ctx ends, across its restarts.
func (c *Client) Run(ctx context.Context) error {
	lastSuccess := time.Now()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-c.wake:
		case <-tick.After(checkInterval):
		}
		// Take the desired state, and the channel on which the caller of Set waits. Then install a new channel, so that a Set that arrives during
		// this attempt waits for the next attempt.
		c.mu.Lock()
		desired := c.desired
		attemptDone := c.attemptDone
		c.attemptDone = make(chan struct{})
		c.mu.Unlock()
		if desired == nil {
			continue
		}
		err := c.send(ctx, desired)
		if errors.Is(err, errRestarted) { // the new process does not know the base of the PATCH; the second call sends a PUT
			err = c.send(ctx, desired)
		}
		var acked *forward.Desired
		if err == nil || desired.Empty() { // Without services, the VIP process need not run.
			lastSuccess = time.Now()
			acked = desired
			c.setFailureMessage("")
		} else if ctx.Err() == nil && time.Since(lastSuccess) > restartGrace {
			c.setFailureMessage(err.Error())
		}
		c.mu.Lock()
		c.acked = acked
		c.applied = nil
		if err == nil {
			c.applied = desired
		}
		c.mu.Unlock()
		close(attemptDone)
	}
}

func (c *Client) setFailureMessage(message string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if message != "" && c.failureMessage == "" {
		c.log.Error("TCP and UDP services are not updated in the kernel", "err", message)
	}
	c.failureMessage = message
}

// If nothing has changed, send sends a PATCH without lines, which only verifies the version.
func (c *Client) send(ctx context.Context, d *forward.Desired) error {
	method := http.MethodPatch
	var lines []line
	if c.patchBase == nil {
		method = http.MethodPut
		lines = diffLines(forward.Desired{}, *d)
	} else if c.patchBase != d {
		lines = diffLines(*c.patchBase, *d)
	}
	c.patchBase = nil // if the call fails, the other side's state is unknown
	responseLines, version, err := c.call(ctx, method, c.patchBaseVersion, lines)
	if err != nil {
		return err
	}
	c.patchBase = d
	c.patchBaseVersion = version
	// If the verdicts have changed, or after a PUT, the response has a marker line, followed by one line with the verdict of each service.
	if len(responseLines) > 0 && responseLines[0].StartsVerdicts {
		c.storeVerdicts(responseLines[1:])
	}
	return nil
}

func (c *Client) storeVerdicts(lines []line) {
	verdicts := map[forward.Key]forward.Verdict{}
	for _, l := range lines {
		if l.Service != nil {
			verdicts[l.Service.Key] = l.Verdict
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.verdicts == nil || !maps.EqualFunc(verdicts, c.verdicts, forward.Verdict.Equal) {
		c.verdicts = verdicts
		wakeup.Send(c.verdictsChanged)
	}
}

// The result of Verdicts is nil until the VIP process has responded. The caller must not modify it.
func (c *Client) Verdicts() map[forward.Key]forward.Verdict {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.verdicts
}

// Changed signals that the result of Verdicts has changed.
func (c *Client) Changed() <-chan struct{} { return c.verdictsChanged }

func (c *Client) FetchStats(ctx context.Context) (map[forward.Key]forward.Stats, error) {
	c.mu.Lock()
	noServices := c.desired != nil && c.desired.Empty()
	c.mu.Unlock()
	all := map[forward.Key]forward.Stats{}
	if noServices {
		return all, nil
	}
	lines, _, err := c.call(ctx, http.MethodGet, "", nil)
	for _, l := range lines {
		if l.Service != nil {
			all[l.Service.Key] = l.Stats
		}
	}
	return all, err
}

func (c *Client) call(ctx context.Context, method, version string, lines []line) ([]line, string, error) {
	var body bytes.Buffer
	if err := writeLines(&body, lines); err != nil {
		return nil, "", err
	}
	request := socket.Request{Method: method, Path: Path, Header: http.Header{versionHeader: {version}}, Body: body.Bytes()}
	response, err := c.process.Call(ctx, request)
	if refused, ok := errors.AsType[*socket.RefusedError](err); ok && refused.Status == http.StatusConflict {
		return nil, "", errRestarted
	}
	if err != nil {
		return nil, "", socket.ForStatus(err)
	}
	lines, err = readLines(bytes.NewReader(response.Body))
	return lines, response.Header.Get(versionHeader), err
}
