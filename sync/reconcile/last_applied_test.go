package reconcile

import (
	"strings"
	"testing"
	"time"
)

// At boot, nginx's systemd unit uses LastApplied to recreate the nginx.conf that the daemon applied last.
// The result must be identical, so it must have the same generation, which is a hash of the file.
func TestLastApplied(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		none, ok, err := LastApplied(w.cfg)
		if err != nil || ok {
			t.Errorf("before anything was applied: %v, %v", ok, err)
		}
		if strings.Contains(string(none.Text), "listen 0.0.0.0") || !strings.Contains(string(none.Text), "/run/h/c.sock") {
			t.Errorf("want the control socket but no public listeners:\n%s", none.Text)
		}
		w.start()
		// "tls-1" needs certificate files for its backend, and "big-16m" needs its own body size limit in nginx.conf.
		w.source.set("a", "tls-1", "big-16m")
		w.settle()
		last, ok, err := LastApplied(w.cfg)
		if err != nil || !ok {
			t.Fatalf("%v, %v", ok, err)
		}
		if last.Generation != w.nginx.generation {
			t.Errorf("generation %s, nginx runs %s", last.Generation, w.nginx.generation)
		}
		if len(last.Files) == 0 {
			t.Error("the backend certificates are missing from the result")
		}
	})
}

// The result must include the per-hostname TLS settings. Otherwise hosts that verify client certificates would return 503 after a boot.
func TestLastAppliedKeepsHandshakes(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		w.serve("a b")
		w.builder.hostTLS = numberedHandshakes(1)
		w.follow("a b", "reload")
		last, _, err := LastApplied(w.cfg)
		if err != nil || last.Generation != w.nginx.generation {
			t.Errorf("generation %s, nginx runs %s: %v", last.Generation, w.nginx.generation, err)
		}
	})
}

// The watchdog relies on the heartbeat counter, so the counter must rise while the loop runs, even if the loop is idle.
func TestBeats(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		w.start()
		w.settle()
		before := w.loop.Beats()
		w.wait(2 * time.Second) // the loop polls nginx once a second
		if w.loop.Beats() == before {
			t.Error("an idle loop has no heartbeat")
		}
		w.stop()
		ended := w.loop.Beats()
		w.wait(2 * time.Second)
		if w.loop.Beats() != ended {
			t.Error("a stopped loop still has a heartbeat")
		}
	})
}
