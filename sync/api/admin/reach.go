package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"

	"headgate/gateway/reach"
)

// ReachHandler makes Answers.Reach.
func ReachHandler(report func() (reach.Report, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		r, err := report()
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		writeJSON(w, r)
	})
}

// AskReach asks the daemon how it reaches pods. The error is like that of AskPeers.
func AskReach(ctx context.Context, runtimeDir string) (reach.Report, error) {
	var r reach.Report
	body, err := ask(ctx, runtimeDir, get("/v1/reach"), "adds no routes to pods")
	if err != nil {
		return r, err
	}
	if err := json.Unmarshal(body, &r); err != nil {
		return r, fmt.Errorf("decode the answer from %s: %w", SocketPath(runtimeDir), err)
	}
	return r, nil
}
