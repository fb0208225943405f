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
type scenario struct {
	name string
	run  func(*environment)
}

// TestChaos runs groups of scenarios in parallel. Each group has its own API server and gateway.
func TestChaos(t *testing.T) {
	// Each backend responds with its name, so that a scenario can tell where a request was routed.
	for address, name := range map[string]string{backendA: "a", backendB: "b", backendF: "f"} {
		serveBackend(t, address, name)
	}
	runGroup := func(name string, requestRate int, scenarios ...scenario) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			runScenarios(t, requestRate, scenarios)
		})
	}
	// The high rate keeps requests in flight whenever nginx is disturbed. The low rate is enough for faults that last many seconds.
	runGroup("proxy", highRate,
		scenario{"daemon killed", testDaemonKilled},
		scenario{"WebSocket over ten reloads", testWebSocketSurvivesReloads},
		scenario{"nginx killed", testNginxKilled},
		scenario{"master killed", testMasterKilled},
		scenario{"master killed while no daemon runs", testMasterKilledWithoutDaemon},
		scenario{"worker killed within a push", testWorkersKilledDuringPush},
		scenario{"push cut half-way", testTruncatedPush},
		scenario{"two daemons", testTwoDaemons},
		scenario{"nginx upgraded by USR2", testNginxBinaryUpgrade},
		scenario{"clock skew", testClockSkew})
	runGroup("API server", lowRate,
		scenario{"gone", testAPIServerDown},
		scenario{"watch compacted", testWatchHistoryLost},
		scenario{"restarted, etcd restored", testEtcdRestored},
		scenario{"absurd loss", testMassRouteLoss},
		scenario{"endpoints lost", testMassEndpointLoss})
	runGroup("connection", lowRate,
		scenario{"watch hangs", testWatchHangs},
		scenario{"too many requests", testTooManyRequests},
		scenario{"credentials replaced and expired", testCredentialsReplaced})
	runGroup("unread", lowRate,
		scenario{"restart beside an unread Secret", testRestartBesideUnreadSecret},
		scenario{"one resource throttled", testOneResourceThrottled},
		scenario{"API server returns late", testAPIServerReturnsLate})
	t.Run("files", testStorageFaults)
}

// runScenarios runs the scenarios in order against one gateway. After a failure, the next scenario gets a new gateway.
func runScenarios(t *testing.T, requestRate int, scenarios []scenario) {
	var env *environment
	for _, current := range scenarios {
		if env == nil {
			env = newEnvironment(t, requestRate)
		}
		passed := t.Run(current.name, func(t *testing.T) {
			env.t = t
			current.run(env)
			env.assertRecovered()
		})
		if !passed {
			env = nil
		}
	}
}
