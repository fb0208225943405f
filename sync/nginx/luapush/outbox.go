package luapush

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
)

// TakeTraffic removes and returns the request counts that nginx's workers have queued for the daemon, in the format of traffic.lua.
func (c *Client) TakeTraffic(ctx context.Context) ([]byte, error) {
	return c.takeStatistics(ctx, "/v1/traffic/2")
}

// TakeClientSamples removes and returns the sampled requests, in the format of client_samples.lua.
func (c *Client) TakeClientSamples(ctx context.Context) ([]byte, error) {
	return c.takeStatistics(ctx, "/v1/clients/1")
}

// The path ends in the number of the records' format, so a proxy that writes another format does not know it.
func (c *Client) takeStatistics(ctx context.Context, path string) ([]byte, error) {
	items, _, err := c.drainQueue(ctx, path)
	if refused, ok := errors.AsType[*ResponseError](err); ok && refused.Status == http.StatusNotFound {
		return nil, errors.New("the proxy runs another release of headgate until its next reload")
	}
	return items, err
}

// TakeFailures removes the reports of failed requests, and returns them in the format of failure_report.lua.
func (c *Client) TakeFailures(ctx context.Context) ([]byte, error) {
	items, _, err := c.drainQueue(ctx, "/v1/failures")
	return items, err
}

// TakeTraces removes and returns the records of traced requests, in the format of tracing.lua.
// It also returns the number of records that the proxy has dropped since the last call.
func (c *Client) TakeTraces(ctx context.Context) ([]byte, uint64, error) {
	return c.drainQueue(ctx, "/v1/traces")
}

// If a later batch fails, drainQueue returns the earlier items without an error, because the proxy has already deleted them.
func (c *Client) drainQueue(ctx context.Context, path string) (items []byte, dropped uint64, err error) {
	const maxCalls = 32 // enough to drain a full queue
	for i := range maxCalls {
		batch, err := c.takeBatch(ctx, path)
		if err != nil && i == 0 { // after a later error, batch is empty and ends the loop below
			return nil, 0, err
		}
		items = append(items, batch.items...)
		dropped = dropped + batch.dropped
		if batch.remaining == 0 {
			break
		}
	}
	return items, dropped, nil
}

// queueBatch is one response from a queue. The first line of the response has two numbers: how many items remain in the queue, and how many
// the proxy has dropped. The items follow.
type queueBatch struct {
	items              []byte
	remaining, dropped uint64
}

func (c *Client) takeBatch(ctx context.Context, path string) (queueBatch, error) {
	const maxBatchBytes = 4 << 20
	resp, err := c.call(ctx, controlRequest{method: http.MethodPost, path: path, limit: maxBatchBytes})
	if err != nil {
		return queueBatch{}, err
	}
	if resp.status != http.StatusOK {
		return queueBatch{}, fmt.Errorf("POST %s: %w", path, parseErrorResponse(resp))
	}
	head, items, _ := bytes.Cut(resp.body, []byte("\n"))
	batch := queueBatch{items: items}
	if _, err := fmt.Sscan(string(head), &batch.remaining, &batch.dropped); err != nil {
		return queueBatch{}, fmt.Errorf("decode the answer of POST %s: %w", path, err)
	}
	return batch, nil
}
