package host

import (
	"log/slog"
	"strings"
	"testing"
)

// Earlier releases logged the name of a component under the key "room". Log lines carry that key next to "component", so that existing
// log queries keep working.
func TestLogsRepeatComponentUnderLegacyKey(t *testing.T) {
	var out strings.Builder
	slog.New(legacyKeyHandler{slog.NewTextHandler(&out, nil)}).With("vip", "web").With("component", "speaker").Info("started")
	if want := "msg=started vip=web component=speaker room=speaker\n"; !strings.HasSuffix(out.String(), want) {
		t.Errorf("got %q, want it to end in %q", out.String(), want)
	}
}
