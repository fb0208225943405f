package daemon

import (
	"context"
	"log/slog"
	"os"
	"testing"

	"headgate/config"
)

func TestAStopDuringTheStartIsNoFailure(t *testing.T) {
	c := config.Default()
	c.StateDir, c.RuntimeDir, c.Manifests = t.TempDir(), t.TempDir(), []string{t.TempDir()}
	ctx, stop := context.WithCancel(t.Context())
	stop()
	if err := Run(ctx, c, Options{Log: slog.New(slog.DiscardHandler), Level: new(slog.LevelVar)}); err != nil {
		t.Errorf("got %v, want a clean stop", err)
	}
	if stored, err := os.ReadDir(c.StateDir); err != nil || len(stored) > 0 {
		t.Errorf("the daemon has stored %v: %v", stored, err)
	}
}
