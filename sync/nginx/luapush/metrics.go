package luapush

import (
	"context"
	"fmt"
	"net/http"
)

// maxMetricsBytes limits the response. 10,000 virtual hosts produce about 2 MiB of metrics.
const maxMetricsBytes = 512 << 20

// Metrics asks for the proxy's metrics, in the format that api/proxymetrics reads.
func (c *Client) Metrics(ctx context.Context) ([]byte, error) {
	resp, err := c.call(ctx, controlRequest{method: http.MethodGet, path: "/v1/metrics", limit: maxMetricsBytes})
	if err != nil {
		return nil, err
	}
	if resp.status != http.StatusOK {
		return nil, fmt.Errorf("metrics of the proxy: %w", parseErrorResponse(resp))
	}
	return resp.body, nil
}
