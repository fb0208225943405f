package luapush

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
)

// SetTokens replaces what the proxy answers to HTTP-01, by host name and token with a slash between them (PUT /v1/challenges).
func (c *Client) SetTokens(ctx context.Context, answers map[string]string) error {
	body, err := json.Marshal(answers)
	if err != nil {
		return fmt.Errorf("encode the tokens: %w", err)
	}
	a, err := c.call(ctx, request{method: http.MethodPut, path: "/v1/challenges", body: body})
	if err != nil {
		return err
	}
	return decode(a, "PUT /v1/challenges", new(struct{}))
}
