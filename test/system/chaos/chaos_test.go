// Package chaos injects faults into a running gateway under constant client load. It uses a real nginx, a real API server and the
// headgate binary. Every scenario asserts the same two things: the only requests that fail are those in flight in a killed process,
// and the gateway serves the correct state in the end.
package chaos

import (
	"testing"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

func TestMain(m *testing.M) { apiserver.Main(m, product.Headgate) }

// scenario injects one kind of fault. It must leave the gateway healthy, because the next scenario reuses it.
type part struct {
	name string
	run  func(*world)
}

// TestChaos runs groups of scenarios in parallel. Each group has its own API server and gateway.
func TestChaos(t *testing.T) {
	for address, name := range map[string]string{backendA: "a", backendB: "b", backendF: "f"} {
		serveBackend(t, address, name)
	}
	group := func(name string, rate int, parts ...part) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inTurn(t, rate, parts)
		})
	}
	group("proxy", busy,
		part{"daemon killed", daemonKilled},
		part{"WebSocket over ten reloads", webSocketOverReloads},
		part{"nginx killed", nginxKilled},
		part{"master killed", masterKilled},
		part{"master killed while no daemon runs", masterKilledAlone},
		part{"worker killed within a push", workerKilledInPush},
		part{"push cut half-way", pushCut},
		part{"two daemons", twoDaemons},
		part{"nginx upgraded by USR2", binaryUpgraded},
		part{"clock skew", clockSkew})
	group("API server", steady,
		part{"gone", apiGone},
		part{"watch compacted", watchCompacted},
		part{"restarted, etcd restored", apiRestarted},
		part{"absurd loss", absurdLoss},
		part{"endpoints lost", endpointsLost})
	group("connection", steady,
		part{"watch hangs", watchHangs},
		part{"too many requests", tooManyRequests},
		part{"credentials replaced and expired", credentialsReplaced})
	group("random kills", busy, part{"of any part", randomKills})
	t.Run("files", files)
}

// runScenarios runs the scenarios in order against one gateway. After a failure, the next scenario gets a new gateway.
func inTurn(t *testing.T, rate int, parts []part) {
	var w *world
	for _, part := range parts {
		if w == nil {
			w = newWorld(t, rate)
		}
		passed := t.Run(part.name, func(t *testing.T) {
			w.t = t
			part.run(w)
			w.settled()
		})
		if !passed {
			w = nil
		}
	}
}
