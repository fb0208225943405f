package daemon

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/internal/wakeup"
	"headgate/sync/reconcile"
	"headgate/sync/stream/forwarding"
)

// kernelTimeout limits requests to the VIP process, which programs the kernel, so that it cannot block the reconcile loop.
const kernelTimeout = time.Second

// loopKernel is the reconcile loop's view of the VIP process.
type loopKernel struct{ *dataPlane }

func (dp loopKernel) Changed() <-chan struct{} { return dp.kernel.Changed() }

// Without pools, the kernel has no address of a Gateway, and the VIP process need not run.
func (dp loopKernel) IsCurrent() bool {
	return dp.kernel.HasApplied() || !dp.env.active.Load().config.LoadBalancer.HasPools()
}

// Apply sends the TCP and UDP forwarding rules of a build to the kernel. It runs before nginx is updated. So client IP
// restrictions apply before a listener opens, and a configuration that is reported as applied has also reached the kernel.
func (dp loopKernel) Apply(ctx context.Context, build *compose.Result, withheld []netip.Addr) {
	// The VIP process, which manages the virtual IPs, outlives the daemon. Make it reload its BGP settings once, because headgate.yaml
	// may have changed while the daemon was not running.
	dp.initialBGPReload.Do(func() { dp.reloadBGP(ctx, dp.env.config) })
	dp.recordListeners(build.Model.Listeners)
	ctx, cancel := context.WithTimeout(ctx, kernelTimeout)
	defer cancel()
	desired := forward.Plan(build.Model, dp.env.active.Load().options.VIPs...)
	desired.Withhold(build.Model, withheld)
	desired.SetDirectReturn(build.DirectReturn.Ports)
	// Draining lists the addresses that have stopped using DSR, but still have such connections. Until those end, nodes may drop packets
	// that come from these addresses, so NAT must use the host's own address as the source.
	desired.SetMasquerade(build.DirectReturn.Draining)
	dp.kernel.Set(ctx, desired)
}

// refreshStoredStreams copies the endpoints of a provisional build into the stored TCP and UDP services.
func (dp *dataPlane) refreshStoredStreams(ctx context.Context, provisional *compose.Result) {
	dp.relay.RefreshStoredPeers(provisional.Model)
	stored, err := dp.storedServices()
	if err != nil || stored == nil {
		return
	}
	current := forward.Plan(provisional.Model, dp.env.active.Load().options.VIPs...)
	current.SetDirectReturn(provisional.DirectReturn.Ports)
	ctx, cancel := context.WithTimeout(ctx, kernelTimeout)
	defer cancel()
	dp.kernel.Set(ctx, forwarding.WithEndpointsFrom(*stored, current))
}

// recordListeners records the time at which nginx's listeners change, so that openingPorts becomes true. While it is true, this host takes
// no virtual IP from an equally healthy host, because its own ports may still be closed. So recordListeners must run before the VIP process
// learns of the build's new addresses.
func (dp *dataPlane) recordListeners(wanted []model.Listener) {
	if !slices.Equal(wanted, dp.listeners) {
		dp.listeners = wanted
		dp.listenersChangedAt.Store(new(time.Now()))
		wakeup.Send(dp.listenersChanged)
	}
}

// openingPorts reports whether new listeners may still be closed, because no reconcile pass has succeeded since they changed.
func (dp *dataPlane) openingPorts(loop reconcile.Status) bool {
	since := dp.listenersChangedAt.Load()
	return since != nil && loop.LastPass.Before(*since)
}
