// Package chaos kills, cuts and breaks every part of a running gateway, one after the other and at random, while
// requests run all the time: real nginx, real API server, the headgate binary. What is asserted is always the same:
// no request fails but those that were in flight in the part that was killed, and in the end the right state is
// served everywhere.
package chaos

import (
	"testing"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

func TestMain(m *testing.M) { apiserver.Main(m, product.Headgate) }

// part is one fault. It leaves the world well.
type part struct {
	name string
	run  func(*world)
}

// TestChaos runs its groups side by side, each with an API server and a gateway of its own.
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

// inTurn runs parts in one world. After a failure the next part gets a new one.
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
