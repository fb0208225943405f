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

// A change of worker_connections needs a reload.
func (e *loopTestEnv) withWorkerConnections(connections int) func(*Config) {
	return func(c *Config) {
		next := *e.builder
		next.settings.WorkerConnections = connections
		c.Builder = &next
		c.Settings = next.settings
	}
}

// TestReconfigure checks that the change is in effect when Reconfigure returns. Only a change of nginx.conf may cause a reload.
func TestReconfigure(t *testing.T) {
	runScenario(t, func(t *testing.T, env *loopTestEnv) {
		env.startAndServe("a")
		if err := env.loop.Reconfigure(t.Context(), env.withWorkerConnections(1024)); err != nil {
			t.Fatal(err)
		}
		env.expectHostsAndEvents("a", "reload")
		if !strings.Contains(string(env.loop.proxy.applied.Config.Text), "worker_connections 1024") {
			t.Error("nginx.conf is as before")
		}
		// The debounce times and the callback after each pass are not part of nginx.conf, so changing them causes no reload.
		passes := 0
		err := env.loop.Reconfigure(t.Context(), func(c *Config) {
			c.Window, c.MaxDelay = 50*time.Millisecond, 80*time.Millisecond
			c.OnApplied = func(Pass) { passes++ }
		})
		if err != nil || passes != 1 {
			t.Errorf("%v after %d passes, want success after one", err, passes)
		}
		env.expectHostsAndEvents("a")
		env.updateAndExpect("a b", "push")
		if passes != 2 {
			t.Errorf("the new callback saw %d passes, want 2", passes)
		}
		if env.loop.debounce.window != 50*time.Millisecond || env.loop.debounce.maxDelay != 80*time.Millisecond {
			t.Errorf("got %+v, want the new debounce times", env.loop.debounce)
		}
	})
}

// TestReconfigureRefused checks that a change is rolled back completely if nginx -t rejects it, if nginx fails to load it, or if
// nginx.conf cannot be rendered.
func TestReconfigureRefused(t *testing.T) {
	runScenario(t, func(t *testing.T, env *loopTestEnv) {
		env.startAndServe("a")
		before := string(env.loop.proxy.applied.Config.Text)

		env.changeNginx(func(n *fakeNginx) { n.invalidTexts = map[string]string{"worker_connections 1024": "not today"} })
		err := env.loop.Reconfigure(t.Context(), env.withWorkerConnections(1024))
		var confErr *nginxproc.ConfError
		if !errors.As(err, &confErr) || !strings.Contains(err.Error(), "not today") {
			t.Errorf("got %v, want a ConfError with the message of nginx -t", err)
		}

		env.changeNginx(func(n *fakeNginx) {
			n.invalidTexts = nil
			n.failsToLoad = "worker_connections 2048"
		})
		err = env.loop.Reconfigure(t.Context(), env.withWorkerConnections(2048))
		if _, ok := errors.AsType[*nginxproc.ReloadError](err); !ok {
			t.Errorf("got %v, want a ReloadError", err)
		}

		// nginx.conf cannot be rendered with a ";" in a path. The error must be final, whereas ErrPending would mean "applied later".
		err = env.loop.Reconfigure(t.Context(), func(c *Config) { c.Layout.PIDFile = "no;where" })
		if err == nil || errors.Is(err, ErrPending) {
			t.Errorf("got %v, want the invalid path to be rejected", err)
		}

		env.changeNginx(func(n *fakeNginx) {
			n.events = nil
			n.failsToLoad = ""
		})
		env.updateAndExpect("a b", "push")
		if err := env.loop.Status().Err; err != nil {
			t.Errorf("the loop still reports an error: %v", err)
		}
		if string(env.loop.proxy.applied.Config.Text) != before {
			t.Error("a rejected change has reached nginx.conf")
		}
	})
}

// If nginx is not running, Reconfigure returns ErrPending, and the loop keeps the change to apply it later.
func TestReconfigurePending(t *testing.T) {
	runScenario(t, func(t *testing.T, env *loopTestEnv) {
		env.nginx.external = true // the daemon does not start nginx itself
		env.start()
		env.source.setIngresses("a")
		env.settle()
		if err := env.loop.Reconfigure(t.Context(), env.withWorkerConnections(1024)); !errors.Is(err, ErrPending) {
			t.Fatalf("got %v, want ErrPending", err)
		}
		if c := env.loop.cfg.Settings.WorkerConnections; c != 1024 {
			t.Errorf("the loop has kept %d worker connections, want 1024", c)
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
		if !strings.Contains(string(env.loop.proxy.applied.Config.Text), "worker_connections 1024") {
			t.Error("the first configuration is not the changed one")
		}
	})
}

func TestReconfigureOfALoopThatDoesNotRun(t *testing.T) {
	withStoppedLoop(t, func(ctx context.Context, env *loopTestEnv) {
		called := false
		err := env.loop.Reconfigure(ctx, func(*Config) { called = true })
		if !errors.Is(err, ErrBusy) || called {
			t.Errorf("got %v and called = %t, want ErrBusy without a call", err, called)
		}
	})
}

// The real builder must implement the interface that these tests fake.
var _ Builder = (*compose.Builder)(nil)
