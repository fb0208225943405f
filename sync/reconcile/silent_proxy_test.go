package reconcile

import (
	"testing"
	"time"
)

func TestASilentProxyKeepsItsRoutesAndItsDaemon(t *testing.T) {
	runScenario(t, func(t *testing.T, env *loopTestEnv) {
		env.startAndServe("a")
		env.changeNginx(func(n *fakeNginx) { n.unreachable = true })
		for range 12 {
			before := env.loop.Beats()
			env.wait(10 * time.Second)
			if env.loop.Beats() == before {
				t.Fatal("the loop has stopped feeding the watchdog")
			}
			if got := env.servedHosts(); got != "a" {
				t.Fatalf("the proxy serves %q, want a", got)
			}
		}
		env.changeNginx(func(n *fakeNginx) { n.unreachable = false })
		env.wait(time.Minute)
		env.expectHealthy()

		env.changeNginx(func(n *fakeNginx) { n.events = nil })
		env.wait(time.Minute)
		env.expectHostsAndEvents("a")
	})
}
