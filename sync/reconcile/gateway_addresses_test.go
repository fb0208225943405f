package reconcile

import (
	"context"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/forward"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

const gatewayIP = "192.0.2.120"

// gatewayBuilder adds a Gateway with a pool address if the snapshot has an Ingress called "gateway".
type gatewayBuilder struct{ *fakeBuilder }

func (b gatewayBuilder) Build(s *snapshot.Snapshot, now time.Time) *compose.Result {
	r := b.fakeBuilder.Build(s, now)
	for _, ingress := range s.Ingresses {
		if ingress.Name == "gateway" {
			ip := netip.MustParseAddr(gatewayIP)
			r.Model.ServiceAddresses = []model.ServiceAddress{{Address: ip}}
			r.Model.Gateways = &model.Gateways{
				Addresses: []netip.Addr{ip}, Ports: []*model.Port{{Address: netip.AddrPortFrom(ip, 80), Scheme: model.HTTP}},
			}
		}
	}
	return r
}

// fakeKernel fails the test if it opens the Gateway's address while nginx would serve the Ingresses there.
type fakeKernel struct {
	env           *loopTestEnv
	isOpen, hangs atomic.Bool
	applies       atomic.Int32
	timesClosed   atomic.Int32
}

func (*fakeKernel) Changed() <-chan struct{} { return nil }

func (k *fakeKernel) IsCurrent() bool { return !k.hangs.Load() }

func (k *fakeKernel) Apply(_ context.Context, r *compose.Result, withheld []netip.Addr) {
	k.applies.Add(1)
	desired := forward.Plan(r.Model)
	desired.Withhold(r.Model, withheld)
	opens := !desired.Empty()
	if wasOpen := k.isOpen.Swap(opens); wasOpen && !opens {
		k.timesClosed.Add(1)
	}
	if opens && !k.env.reservesGatewayIP() {
		k.env.t.Error("the kernel opens the address before nginx has reserved it")
	}
}

func (e *loopTestEnv) reservesGatewayIP() bool {
	return strings.Contains(e.storedObject(luastate.PortIndexKey), `"`+gatewayIP+`"`)
}

func startWithKernel(env *loopTestEnv, kernel *fakeKernel) {
	env.cfg.Kernel, env.cfg.Builder = kernel, gatewayBuilder{env.builder}
	env.start()
}

func TestAnAddressOpensOnlyAfterNginxHasReservedIt(t *testing.T) {
	runScenario(t, func(t *testing.T, env *loopTestEnv) {
		kernel := &fakeKernel{env: env}
		startWithKernel(env, kernel)
		env.updateAndExpect("a", "reload", "push")

		env.changeNginx(func(n *fakeNginx) { n.unreachable = true })
		before := kernel.applies.Load()
		env.source.setIngresses("a", "gateway")
		env.wait(time.Minute)
		if kernel.isOpen.Load() || kernel.applies.Load() == before {
			t.Error("while nginx fails, the kernel must get each build, but without the address")
		}

		// The reload fails, but the push that reserves the address does not need it.
		env.changeNginx(func(n *fakeNginx) { n.unreachable, n.failsToLoad = false, "worker_connections" })
		env.source.setIngresses("a", "big-16m", "gateway")
		env.wait(time.Minute)
		if !kernel.isOpen.Load() {
			t.Error("the address stays closed")
		}
	})
}

func TestARestartKeepsAnAddressOpen(t *testing.T) {
	runScenario(t, func(t *testing.T, env *loopTestEnv) {
		kernel := &fakeKernel{env: env}
		startWithKernel(env, kernel)
		env.updateAndExpect("gateway", "reload", "push")
		env.stop()
		env.newDaemon("restarted")
		startWithKernel(env, kernel)
		env.updateAndExpect("a gateway", "push")
		if !kernel.isOpen.Load() || kernel.timesClosed.Load() > 0 {
			t.Errorf("open: %t, closed %d times", kernel.isOpen.Load(), kernel.timesClosed.Load())
		}
	})
}

func TestNginxReservesAnAddressUntilTheKernelHasClosedIt(t *testing.T) {
	runScenario(t, func(t *testing.T, env *loopTestEnv) {
		kernel := &fakeKernel{env: env}
		startWithKernel(env, kernel)
		env.updateAndExpect("a gateway", "reload", "push")
		kernel.hangs.Store(true)
		env.updateAndExpect("a", "push")
		env.wait(time.Minute)
		kernel.hangs.Store(false)
		env.wait(formerAddressLinger - 2*time.Second)
		if !env.reservesGatewayIP() {
			t.Error("nginx has released the address too early")
		}
		env.wait(formerAddressLinger)
		if env.reservesGatewayIP() {
			t.Error("nginx still reserves the address")
		}
	})
}
