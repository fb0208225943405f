package luapush

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
)

// SetTokens replaces the proxy's responses to ACME HTTP-01 challenges. The map's keys have the form "hostname/token".
func (c *Client) SetTokens(ctx context.Context, keyAuthorizations map[string]string) error {
	body, err := json.Marshal(keyAuthorizations)
	if err != nil {
		return fmt.Errorf("encode the tokens: %w", err)
	}
	resp, err := c.call(ctx, controlRequest{method: http.MethodPut, path: "/v1/challenges", body: body})
	if err != nil {
		return err
	}
	return decodeResponse(resp, "PUT /v1/challenges", new(struct{}))
}
