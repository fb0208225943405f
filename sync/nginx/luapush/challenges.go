package luapush

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
)

// SetTokens replaces the proxy's responses to ACME HTTP-01 challenges. The map's keys have the form "hostname/token".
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
