package luapush

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"
)

// SetHealthAnswer sets the body of /.headgate/health for the given time, in whole seconds. "withdrawn" also makes its status 503.
func (c *Client) SetHealthAnswer(ctx context.Context, answer string, lifetime time.Duration) error {
	path := fmt.Sprintf("/v1/health-path?answer=%s&seconds=%d", url.QueryEscape(answer), lifetime/time.Second)
	resp, err := c.call(ctx, controlRequest{method: http.MethodPut, path: path})
	if err != nil {
		return err
	}
	return decodeResponse(resp, "PUT /v1/health-path", new(struct{}))
}
