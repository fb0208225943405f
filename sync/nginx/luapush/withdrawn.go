package luapush

import (
	"context"
	"fmt"
	"net/http"
	"time"
)

// SetWithdrawn makes /.headgate/health answer 503 for the given time, in whole seconds. 0 ends that at once.
func (c *Client) SetWithdrawn(ctx context.Context, lifetime time.Duration) error {
	resp, err := c.call(ctx, controlRequest{method: http.MethodPut, path: fmt.Sprintf("/v1/withdrawn?seconds=%d", lifetime/time.Second)})
	if err != nil {
		return err
	}
	return decodeResponse(resp, "PUT /v1/withdrawn", new(struct{}))
}
