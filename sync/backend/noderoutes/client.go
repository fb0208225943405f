package noderoutes

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"sync"
	"time"

	"headgate/gateway/reach"
	"headgate/internal/retry"
	"headgate/internal/socket"
)

const (
	// restartGrace is how long a VIP process may be away before that is reported: a restart should change nothing.
	restartGrace = 3 * time.Second
	// The wait before the next try grows from the first to the second.
	minRetry, maxRetry = 50 * time.Millisecond, time.Second
	// rereadInterval is how often the kernel is read while no VIP process answers.
	rereadInterval = 10 * time.Second
)

// Client is the daemon's side of a Keeper. Its methods are safe for concurrent use.
type Client struct {
	http      *http.Client
	changed   func()
	log       *slog.Logger
	installed func() (map[netip.Prefix]reach.RouteState, error)
	ready     chan struct{}
	once      sync.Once

	mu        sync.Mutex     // guards the rest
	desired   *reach.Desired // nil before the first Set
	interrupt func()         // ends the wait for news
	observed  reach.Observed
}

// NewClient makes a client of the VIP process at that socket. Run calls changed whenever Observed returns something else; changed
// must not block.
func NewClient(path string, changed func(), log *slog.Logger) *Client {
	return &Client{
		http: socket.Client(path, 2*pollLimit), changed: changed, log: log, installed: installed, ready: make(chan struct{}), interrupt: func() {},
	}
}

// Set replaces what is desired, without blocking. The caller must not change d afterwards. Before the first call the routes of the
// last run stay as they are.
func (c *Client) Set(d reach.Desired) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if old := c.desired; old != nil && old.LowerPriority == d.LowerPriority && slices.Equal(old.Routes, d.Routes) &&
		slices.Equal(old.Watch, d.Watch) && slices.Equal(old.Unreachable, d.Unreachable) && slices.Equal(old.Abandoned, d.Abandoned) {
		return
	}
	c.desired = &d
	c.interrupt()
}

// Observed returns the newest findings.
func (c *Client) Observed() reach.Observed {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.observed
}

// Ready is closed once Observed shows the routes of the last run, whether the VIP process answers or not.
func (c *Client) Ready() <-chan struct{} { return c.ready }

// session is what one VIP process has received and reported.
type session struct {
	sent    *reach.Desired
	version string
}

// Run talks to the VIP process until ctx ends, across its restarts.
func (c *Client) Run(ctx context.Context) error {
	var s session
	var report time.Time // when a failure is published next
	wait := minRetry
	connected := false
	for ctx.Err() == nil {
		err := c.exchange(ctx, &s)
		if errors.Is(err, context.Canceled) || ctx.Err() != nil {
			continue
		}
		if err == nil {
			wait = minRetry
			connected = true
			continue
		}
		if connected {
			s, connected, report = session{}, false, time.Now().Add(restartGrace)
		}
		if time.Now().After(report) {
			c.unavailable(err)
			report = time.Now().Add(rereadInterval)
		}
		select {
		case <-ctx.Done():
		case <-time.After(wait):
		}
		wait = retry.Backoff{Initial: minRetry, Max: maxRetry, Factor: 1.25}.Next(wait)
	}
	return nil
}

// exchange sends what is desired if the VIP process lacks it, and otherwise waits for news.
func (c *Client) exchange(ctx context.Context, s *session) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c.mu.Lock()
	desired := c.desired
	if desired == s.sent { // a PUT is never interrupted: it could overtake the next one
		c.interrupt = cancel
	}
	c.mu.Unlock()
	method, query, body := http.MethodGet, "?after="+url.QueryEscape(s.version), new(bytes.Buffer)
	if desired != s.sent {
		method = http.MethodPut
		query = ""
		if err := writeDesired(body, *desired, func() {}); err != nil {
			return err
		}
	}
	observed, header, err := c.call(ctx, method, query, body)
	switch {
	case err != nil:
		return errors.Join(err, ctx.Err())
	case desired != nil && header.Get(inheritedHeader) == "true": // it has restarted between two calls
		*s = session{}
	default:
		*s = session{desired, header.Get(versionHeader)}
		c.publish(observed)
	}
	return nil
}

func (c *Client) call(ctx context.Context, method, query string, body io.Reader) (reach.Observed, http.Header, error) {
	request, err := http.NewRequestWithContext(ctx, method, "http://headgate"+Path+query, body)
	if err != nil {
		return reach.Observed{}, nil, err
	}
	res, err := c.http.Do(request)
	if err != nil {
		return reach.Observed{}, nil, fmt.Errorf("the VIP process does not answer: %w", errors.Unwrap(err)) // without the URL
	}
	defer func() { _ = res.Body.Close() }() // only read
	switch res.StatusCode {
	case http.StatusOK:
		observed, err := readObserved(res.Body)
		if err != nil {
			err = fmt.Errorf("read the answer of the VIP process: %w", err)
		}
		return observed, res.Header, err
	case http.StatusNotFound:
		return reach.Observed{}, nil, errors.New("the VIP process is of an older release: systemctl restart headgate-vip")
	}
	text, _ := io.ReadAll(io.LimitReader(res.Body, maxLineBytes)) // the status is reported in any case
	return reach.Observed{}, nil, fmt.Errorf("the VIP process answers %d: %s", res.StatusCode, bytes.TrimSpace(text))
}

// unavailable publishes a failure with the routes that the kernel still has, so that they stay in use.
func (c *Client) unavailable(failure error) {
	routes, err := c.installed()
	if err != nil {
		c.log.Debug("cannot read the routes from the kernel", "err", err)
		routes = c.Observed().Routes
	}
	c.publish(reach.Observed{Routes: routes, Unavailable: socket.Reason(failure, "the VIP process is not running: systemctl start headgate-vip")})
}

func installed() (map[netip.Prefix]reach.RouteState, error) {
	k, err := openKernel(nil, func() {})
	if err != nil {
		return nil, err
	}
	defer k.close()
	have, err := k.read()
	return have.routes(), err
}

func (c *Client) publish(o reach.Observed) {
	c.mu.Lock()
	old := c.observed
	same := old.Unavailable == o.Unavailable && maps.Equal(old.Routes, o.Routes) && maps.Equal(old.Neighbours, o.Neighbours)
	if !same {
		c.observed = o
	}
	c.mu.Unlock()
	c.once.Do(func() { close(c.ready) })
	if !same {
		c.changed()
	}
	if old.Unavailable != o.Unavailable && o.Unavailable != "" && len(o.Routes) > 0 {
		c.log.Warn("the routes to pods stay, but are not updated", "err", o.Unavailable)
	}
}
