package luapush

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
)

// TakeTraffic removes and returns the request counts that nginx's workers have queued for the daemon, in the format of traffic.lua.
func (c *Client) TakeTraffic(ctx context.Context) ([]byte, error) {
	items, _, err := c.take(ctx, "/v1/traffic")
	return items, err
}

// TakeFailures removes the reports of failed requests, and returns them in the format of failure_report.lua.
func (c *Client) TakeFailures(ctx context.Context) ([]byte, error) {
	items, _, err := c.take(ctx, "/v1/failures")
	return items, err
}

// TakeTraces removes and returns the records of traced requests, in the format of tracing.lua.
// It also returns the number of records that the proxy has dropped since the last call.
func (c *Client) TakeTraces(ctx context.Context) ([]byte, uint64, error) {
	return c.take(ctx, "/v1/traces")
}

// drainQueue fetches batches from one of the proxy's queues (outbox.lua) until the queue is empty.
// If a later batch fails, it returns the earlier items without an error, because the proxy has already deleted them.
func (c *Client) take(ctx context.Context, path string) (items []byte, dropped uint64, err error) {
	const maxCalls = 32 // enough to drain a full queue
	for i := range maxCalls {
		part, err := c.takeOnce(ctx, path)
		if err != nil && i == 0 {
			return nil, 0, err
		}
		items = append(items, part.items...)
		dropped = dropped + part.dropped
		if part.left == 0 {
			break
		}
	}
	return items, dropped, nil
}

// queueBatch is one response of a queue. Its first line has the numbers of remaining and of dropped items, and the items follow.
type taken struct {
	items         []byte
	left, dropped uint64
}

func (c *Client) takeOnce(ctx context.Context, path string) (taken, error) {
	a, err := c.call(ctx, request{method: http.MethodPost, path: path, limit: 4 << 20})
	if err != nil {
		return taken{}, err
	}
	if a.status != http.StatusOK {
		return taken{}, fmt.Errorf("POST %s: %w", path, refusal(a))
	}
	head, items, _ := bytes.Cut(a.body, []byte("\n"))
	t := taken{items: items}
	if _, err := fmt.Sscan(string(head), &t.left, &t.dropped); err != nil {
		return taken{}, fmt.Errorf("decode the answer of POST %s: %w", path, err)
	}
	return t, nil
}
