package reconcile

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"headgate/gateway/compose"
	"headgate/sync/nginx/nginxproc"
)

// withWorkerConnections returns a change for Reconfigure that sets worker_connections. That changes nginx.conf, so it needs a reload.
func (w *world) other(connections int) func(*Config) {
	return func(c *Config) {
		next := *w.builder
		next.settings.WorkerConnections = connections
		c.Builder, c.Settings = &next, next.settings
	}
}

// TestReconfigure checks that a change is in effect when Reconfigure returns. Only a change of nginx.conf may cause a reload.
// In the expectations, "a" and "b" are Ingresses, and a "push" is an update of the routes without a reload.
func TestReconfigure(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		w.serve("a")
		if err := w.loop.Reconfigure(t.Context(), w.other(1024)); err != nil {
			t.Fatal(err)
		}
		w.want("a", "reload")
		if !strings.Contains(string(w.loop.applied.Config.Text), "worker_connections 1024") {
			t.Error("nginx.conf is as before")
		}
		passes := 0
		err := w.loop.Reconfigure(t.Context(), func(c *Config) {
			c.Window, c.MaxDelay = 50*time.Millisecond, 80*time.Millisecond
			c.Applied = func(Pass) { passes++ }
		})
		if err != nil || passes != 1 {
			t.Errorf("%v after %d passes", err, passes)
		}
		w.want("a")
		w.follow("a b", "push")
		if passes != 2 || w.loop.debounce.window != 50*time.Millisecond || w.loop.debounce.maxDelay != 80*time.Millisecond {
			t.Errorf("%d passes, %+v", passes, w.loop.debounce)
		}
	})
}

// TestReconfigureRefused checks that a change is rolled back completely if nginx -t rejects it, if nginx fails to load it, or if
// nginx.conf cannot be rendered.
func TestReconfigureRefused(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		w.serve("a")
		before := string(w.loop.applied.Config.Text)

		w.change(func(n *fakeNginx) { n.refuse = map[string]string{"worker_connections 1024": "not today"} })
		err := w.loop.Reconfigure(t.Context(), w.other(1024))
		if conf := (*nginxproc.ConfError)(nil); !errors.As(err, &conf) || !strings.Contains(err.Error(), "not today") {
			t.Errorf("%v", err)
		}
		w.change(func(n *fakeNginx) { n.refuse, n.broken = nil, "worker_connections 2048" })
		err = w.loop.Reconfigure(t.Context(), w.other(2048))
		if load := (*nginxproc.ReloadError)(nil); !errors.As(err, &load) {
			t.Errorf("%v", err)
		}
		if err := w.loop.Reconfigure(t.Context(), func(c *Config) { c.Layout.PIDFile = "no;where" }); err == nil || errors.Is(err, ErrPending) {
			t.Errorf("%v", err)
		}
		w.change(func(n *fakeNginx) { n.events, n.broken = nil, "" })
		w.follow("a b", "push")
		if err := w.loop.Status().Err; err != nil || string(w.loop.applied.Config.Text) != before {
			t.Errorf("%v, and the configuration in force changed: %v", err, string(w.loop.applied.Config.Text) != before)
		}
	})
}

// If nginx is not running, Reconfigure returns ErrPending, and the loop keeps the change to apply it later.
func TestReconfigurePending(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		w.nginx.external = true
		w.start()
		w.source.set("a")
		w.settle()
		if err := w.loop.Reconfigure(t.Context(), w.other(1024)); !errors.Is(err, ErrPending) {
			t.Fatalf("%v", err)
		}
		if c := w.loop.cfg.Settings.WorkerConnections; c != 1024 {
			t.Errorf("%d connections in force", c)
		}
	})
}

// A change before the Kubernetes objects have been read must be part of the first nginx.conf.
func TestReconfigureBeforeTheSource(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		w.start()
		w.settle()
		if err := w.loop.Reconfigure(t.Context(), w.other(1024)); err != nil {
			t.Fatal(err)
		}
		w.source.set("a")
		w.settle()
		if !strings.Contains(string(w.loop.applied.Config.Text), "worker_connections 1024") {
			t.Error("the first configuration is not the changed one")
		}
	})
}

func TestReconfigureOfALoopThatDoesNotRun(t *testing.T) {
	afterItsEnd(t, func(ctx context.Context, w *world) {
		called := false
		err := w.loop.Reconfigure(ctx, func(*Config) { called = true })
		if !errors.Is(err, ErrBusy) || called {
			t.Errorf("%v, called %v", err, called)
		}
	})
}

var _ Builder = (*compose.Builder)(nil)
