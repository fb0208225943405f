package explain

import (
	"context"
	"encoding/json"
	"fmt"

	"headgate/sync/api/admin"
)

// Ask puts a question to the daemon that owns runtimeDir. The error may wrap admin.ErrUnreachable or admin.ErrRefused.
func Ask(ctx context.Context, runtimeDir string, q Question) (Explanation, error) {
	var e Explanation
	question, err := json.Marshal(q)
	if err != nil {
		return e, fmt.Errorf("encode the question: %w", err)
	}
	body, err := admin.AskExplain(ctx, runtimeDir, question)
	if err != nil {
		return e, err
	}
	if err := json.Unmarshal(body, &e); err != nil {
		return e, fmt.Errorf("decode the daemon's answer: %w", err)
	}
	return e, nil
}
