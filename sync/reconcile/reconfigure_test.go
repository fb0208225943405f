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
func (w *loopTestEnv) withWorkerConnections(connections int) func(*Config) {
	return func(c *Config) {
		next := *w.builder
		next.settings.WorkerConnections = connections
		c.Builder, c.Settings = &next, next.settings
	}
}

// TestReconfigure checks that a change is in effect when Reconfigure returns. Only a change of nginx.conf may cause a reload.
// In the expectations, "a" and "b" are Ingresses, and a "push" is an update of the routes without a reload.
func TestReconfigure(t *testing.T) {
	runScenario(t, func(t *testing.T, env *loopTestEnv) {
		env.startAndServe("a")
		if err := env.loop.Reconfigure(t.Context(), env.withWorkerConnections(1024)); err != nil {
			t.Fatal(err)
		}
		env.expectHostsAndEvents("a", "reload")
		if !strings.Contains(string(env.loop.applied.Config.Text), "worker_connections 1024") {
			t.Error("nginx.conf is as before")
		}
		passes := 0
		err := env.loop.Reconfigure(t.Context(), func(c *Config) {
			c.Window, c.MaxDelay = 50*time.Millisecond, 80*time.Millisecond
			c.Applied = func(Pass) { passes++ }
		})
		if err != nil || passes != 1 {
			t.Errorf("%v after %d passes", err, passes)
		}
		env.expectHostsAndEvents("a")
		env.updateAndExpect("a b", "push")
		if passes != 2 || env.loop.debounce.window != 50*time.Millisecond || env.loop.debounce.maxDelay != 80*time.Millisecond {
			t.Errorf("%d passes, %+v", passes, env.loop.debounce)
		}
	})
}

// TestReconfigureRefused checks that a change is rolled back completely if nginx -t rejects it, if nginx fails to load it, or if
// nginx.conf cannot be rendered.
func TestReconfigureRefused(t *testing.T) {
	runScenario(t, func(t *testing.T, env *loopTestEnv) {
		env.startAndServe("a")
		before := string(env.loop.applied.Config.Text)

		env.changeNginx(func(n *fakeNginx) { n.invalidTexts = map[string]string{"worker_connections 1024": "not today"} })
		err := env.loop.Reconfigure(t.Context(), env.withWorkerConnections(1024))
		if confErr := (*nginxproc.ConfError)(nil); !errors.As(err, &confErr) || !strings.Contains(err.Error(), "not today") {
			t.Errorf("%v", err)
		}
		env.changeNginx(func(n *fakeNginx) { n.invalidTexts, n.failsToLoad = nil, "worker_connections 2048" })
		err = env.loop.Reconfigure(t.Context(), env.withWorkerConnections(2048))
		if reloadErr := (*nginxproc.ReloadError)(nil); !errors.As(err, &reloadErr) {
			t.Errorf("%v", err)
		}
		if err := env.loop.Reconfigure(t.Context(), func(c *Config) { c.Layout.PIDFile = "no;where" }); err == nil || errors.Is(err, ErrPending) {
			t.Errorf("%v", err)
		}
		env.changeNginx(func(n *fakeNginx) { n.events, n.failsToLoad = nil, "" })
		env.updateAndExpect("a b", "push")
		if err := env.loop.Status().Err; err != nil || string(env.loop.applied.Config.Text) != before {
			t.Errorf("%v, and the configuration in force changed: %v", err, string(env.loop.applied.Config.Text) != before)
		}
	})
}

// If nginx is not running, Reconfigure returns ErrPending, and the loop keeps the change to apply it later.
func TestReconfigurePending(t *testing.T) {
	runScenario(t, func(t *testing.T, env *loopTestEnv) {
		env.nginx.external = true
		env.start()
		env.source.setIngresses("a")
		env.settle()
		if err := env.loop.Reconfigure(t.Context(), env.withWorkerConnections(1024)); !errors.Is(err, ErrPending) {
			t.Fatalf("%v", err)
		}
		if c := env.loop.cfg.Settings.WorkerConnections; c != 1024 {
			t.Errorf("%d connections in force", c)
		}
	})
}

// A change before the Kubernetes objects have been read must be part of the first nginx.conf.
func TestReconfigureBeforeTheSource(t *testing.T) {
	runScenario(t, func(t *testing.T, env *loopTestEnv) {
		env.start()
		env.settle()
		if err := env.loop.Reconfigure(t.Context(), env.withWorkerConnections(1024)); err != nil {
			t.Fatal(err)
		}
		env.source.setIngresses("a")
		env.settle()
		if !strings.Contains(string(env.loop.applied.Config.Text), "worker_connections 1024") {
			t.Error("the first configuration is not the changed one")
		}
	})
}

func TestReconfigureOfALoopThatDoesNotRun(t *testing.T) {
	withStoppedLoop(t, func(ctx context.Context, env *loopTestEnv) {
		called := false
		err := env.loop.Reconfigure(ctx, func(*Config) { called = true })
		if !errors.Is(err, ErrBusy) || called {
			t.Errorf("%v, called %v", err, called)
		}
	})
}

var _ Builder = (*compose.Builder)(nil)
