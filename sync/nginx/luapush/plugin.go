package luapush

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
)

// LoadPlugin validates a Lua plugin by letting an nginx worker load it as a test. hooks names the functions that the plugin defines, such
// as "access". The first result is Lua's error message, or "" if the plugin loads. The second result is only set if the call to the proxy
// fails.
func (c *Client) LoadPlugin(ctx context.Context, name, source string, hooks []string) (string, error) {
	body, err := json.Marshal(map[string]any{"name": name, "source": source, "hooks": hooks})
	if err != nil {
		return "", fmt.Errorf("encode the plugin: %w", err)
	}
	resp, err := c.call(ctx, controlRequest{
		method: http.MethodPost, path: "/v1/plugin", body: body, header: http.Header{"Content-Type": {"application/json"}},
	})
	if err != nil {
		return "", err
	}
	var result struct {
		Verdict string `json:"verdict"`
	}
	err = decodeResponse(resp, "POST /v1/plugin", &result)
	return result.Verdict, err
}
