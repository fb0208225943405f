package peers

import (
	"context"
	"encoding/json"
	"fmt"

	"headgate/sync/api/admin"
	"headgate/sync/nginx/luapush"
)

// AskList gets all upstreams from the daemon that owns runtimeDir. The errors are those of admin.AskPeers.
func AskList(ctx context.Context, runtimeDir string) (List, error) {
	return fetch[List](ctx, runtimeDir, "")
}

// AskUpstream gets the peers of one upstream. A unique beginning of its name is enough; it must not be empty.
func AskUpstream(ctx context.Context, runtimeDir, name string) (luapush.UpstreamPeers, error) {
	return fetch[luapush.UpstreamPeers](ctx, runtimeDir, name)
}

func fetch[T any](ctx context.Context, runtimeDir, name string) (T, error) {
	var answer T
	body, err := admin.AskPeers(ctx, runtimeDir, name)
	if err != nil {
		return answer, err
	}
	if err := json.Unmarshal(body, &answer); err != nil {
		return answer, fmt.Errorf("decode the daemon's answer: %w", err)
	}
	return answer, nil
}
