package forwarding

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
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
	// checkInterval is how often the client makes sure that the VIP process still has what was sent.
	checkInterval = time.Second
	// restartGrace is how long a VIP process may be away before that is reported.
	restartGrace = 3 * time.Second
	callLimit    = time.Minute
)

var errRestarted = errors.New("the VIP process has restarted")

// Client is the daemon's side. Its methods are safe for concurrent use.
type Client struct {
	http    *http.Client
	log     *slog.Logger
	wake    chan struct{} // capacity 1: one token is enough to look again
	changed chan struct{} // likewise, for the verdicts

	// Of Run: what the VIP process has acknowledged.
	sent    *forward.Desired
	version string

	mu       sync.Mutex       // guards the rest
	desired  *forward.Desired // nil before the first Set
	tried    chan struct{}    // closed after the next call
	trouble  string
	acked    *forward.Desired // by the last call; nil if that has failed
	verdicts map[forward.Key]forward.Verdict
}

// NewClient makes a client of the VIP process at that socket.
func NewClient(path string, log *slog.Logger) *Client {
	return &Client{http: socket.Client(path, callLimit), log: log, wake: make(chan struct{}, 1), changed: make(chan struct{}, 1), tried: make(chan struct{})}
}

// Set replaces what is desired, and waits until the kernel has it, an attempt has failed or ctx ends. Run keeps trying in any case.
// The caller must not change d afterwards. Before the first call the services of the last run stay as they are.
func (c *Client) Set(ctx context.Context, d forward.Desired) {
	c.mu.Lock()
	if c.desired != nil && len(difference(*c.desired, d)) == 0 {
		c.mu.Unlock()
		return
	}
	c.desired = &d
	tried := c.tried
	c.mu.Unlock()
	wakeup.Send(c.wake)
	select {
	case <-tried:
	case <-ctx.Done():
	}
}

// Trouble says why the services have not been reaching the kernel for some seconds; "" if they do, or if there are none.
func (c *Client) Trouble() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.trouble
}

// Needed reports whether there are services or addresses for the kernel.
func (c *Client) Needed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.desired != nil && !c.desired.Empty()
}

// Current reports whether the VIP process has acknowledged what is desired, or is away while nothing is.
func (c *Client) Current() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.acked == c.desired
}

// Run talks to the VIP process until ctx ends, across its restarts.
func (c *Client) Run(ctx context.Context) error {
	good := time.Now()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-c.wake:
		case <-tick.After(checkInterval):
		}
		c.mu.Lock()
		desired := c.desired
		tried := c.tried
		c.tried = make(chan struct{})
		c.mu.Unlock()
		if desired == nil {
			continue
		}
		err := c.send(ctx, desired)
		if errors.Is(err, errRestarted) {
			err = c.send(ctx, desired)
		}
		var acked *forward.Desired
		if err == nil || desired.Empty() {
			good = time.Now()
			acked = desired
			c.report("")
		} else if ctx.Err() == nil && time.Since(good) > restartGrace {
			c.report(err.Error())
		}
		c.mu.Lock()
		c.acked = acked
		c.mu.Unlock()
		close(tried)
	}
}

func (c *Client) report(trouble string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if trouble != "" && c.trouble == "" {
		c.log.Error("TCP and UDP services are not updated in the kernel", "err", trouble)
	}
	c.trouble = trouble
}

func (c *Client) send(ctx context.Context, d *forward.Desired) error {
	method, lines := http.MethodPatch, []line(nil)
	if c.sent == nil {
		method, lines = http.MethodPut, difference(forward.Desired{}, *d)
	} else if c.sent != d {
		lines = difference(*c.sent, *d)
	}
	c.sent = nil
	answer, version, err := c.call(ctx, method, c.version, lines)
	if err == nil {
		c.sent = d
		c.version = version
	}
	if err == nil && len(answer) > 0 && answer[0].Verdicts {
		c.takeVerdicts(answer[1:])
	}
	return err
}

func (c *Client) takeVerdicts(lines []line) {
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
		wakeup.Send(c.changed)
	}
}

// Verdicts says where direct return is possible, as the VIP process said last. It is nil until that process has answered.
// The caller must not change the map.
func (c *Client) Verdicts() map[forward.Key]forward.Verdict {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.verdicts
}

// Changed signals that Verdicts has another result.
func (c *Client) Changed() <-chan struct{} { return c.changed }

// Figures asks for the counters of all services that the kernel knows. The error says what to do.
func (c *Client) Figures(ctx context.Context) (map[forward.Key]forward.Figures, error) {
	c.mu.Lock()
	none := c.desired != nil && c.desired.Empty()
	c.mu.Unlock()
	all := map[forward.Key]forward.Figures{}
	if none {
		return all, nil
	}
	lines, _, err := c.call(ctx, http.MethodGet, "", nil)
	for _, l := range lines {
		if l.Service != nil {
			all[l.Service.Key] = l.Figures
		}
	}
	return all, err
}

func (c *Client) call(ctx context.Context, method, version string, lines []line) ([]line, string, error) {
	var body bytes.Buffer
	if err := writeLines(&body, lines, func() {}); err != nil {
		return nil, "", err
	}
	request, err := http.NewRequestWithContext(ctx, method, "http://headgate"+Path, &body)
	if err != nil {
		return nil, "", err
	}
	request.Header.Set(versionHeader, version)
	res, err := c.http.Do(request)
	if err != nil {
		err = fmt.Errorf("the VIP process does not answer: %w", errors.Unwrap(err)) // without the URL
		return nil, "", errors.New(socket.Reason(err, "the VIP process is not running: systemctl start headgate-vip"))
	}
	defer func() { _ = res.Body.Close() }() // only read
	switch res.StatusCode {
	case http.StatusOK:
		lines, err = readLines(res.Body, func() {})
		return lines, res.Header.Get(versionHeader), err
	case http.StatusConflict:
		return nil, "", errRestarted
	case http.StatusNotFound:
		return nil, "", errors.New("the VIP process is of an older release: systemctl restart headgate-vip")
	}
	text, _ := io.ReadAll(io.LimitReader(res.Body, 1024)) // the status is reported in any case
	return nil, "", fmt.Errorf("the VIP process answers %d: %s", res.StatusCode, bytes.TrimSpace(text))
}
