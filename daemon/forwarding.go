package daemon

import (
	"context"
	"slices"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/internal/wakeup"
	"headgate/sync/reconcile"
)

// kernelTimeout bounds what a VIP process that hangs costs a pass.
const kernelTimeout = time.Second

// forward gives the kernel its part of a model before the proxy gets the rest. Source ranges are thus in force before a listener
// opens, and a revision that is reported as applied is in the kernel, too.
func (dp *dataPlane) forward(ctx context.Context, r *compose.Result) {
	dp.bgpRead.Do(func() { dp.reloadBGP(ctx, dp.env.config) }) // the file may have changed while no daemon ran
	dp.noteListeners(r.Model.Listeners)
	ctx, cancel := context.WithTimeout(ctx, kernelTimeout)
	defer cancel()
	desired := forward.Plan(r.Model, dp.env.inForce.Load().options.VIPs...)
	desired.AskForDirectReturn(r.Direct.Ports)
	desired.Masquerade(r.Direct.Draining)
	dp.kernel.Set(ctx, desired)
}

// noteListeners is called by the loop with each build, before the VIP process hears of the build's addresses.
func (dp *dataPlane) noteListeners(wanted []model.Listener) {
	if !slices.Equal(wanted, dp.listeners) {
		dp.listeners = wanted
		dp.listenersChangedAt.Store(new(time.Now()))
		wakeup.Send(dp.listenersChanged)
	}
}

// openingPorts reports that no sync run has succeeded since the listeners changed.
func (dp *dataPlane) openingPorts(loop reconcile.Status) bool {
	since := dp.listenersChangedAt.Load()
	return since != nil && loop.LastPass.Before(*since)
}
