package luapush

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
)

// LoadPlugin has a worker load a plugin on trial. It returns the error of Lua, or "".
func (c *Client) LoadPlugin(ctx context.Context, name, source string, hooks []string) (string, error) {
	body, err := json.Marshal(map[string]any{"name": name, "source": source, "hooks": hooks})
	if err != nil {
		return "", fmt.Errorf("encode the plugin: %w", err)
	}
	a, err := c.call(ctx, request{method: http.MethodPost, path: "/v1/plugin", body: body, header: http.Header{"Content-Type": {"application/json"}}})
	if err != nil {
		return "", err
	}
	var tried struct {
		Verdict string `json:"verdict"`
	}
	err = decode(a, "POST /v1/plugin", &tried)
	return tried.Verdict, err
}
