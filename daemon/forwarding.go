package daemon

import (
	"context"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/forward"
)

// kernelTimeout bounds what a VIP process that hangs costs a pass.
const kernelTimeout = time.Second

// forward gives the kernel its part of a model before the proxy gets the rest. Source ranges are thus in force before a listener
// opens, and a revision that is reported as applied is in the kernel, too.
func (d *daemon) forward(ctx context.Context, r *compose.Result) {
	d.bgpRead.Do(func() { d.reloadBGP(ctx, d.config) }) // the file may have changed while no daemon ran
	d.noteListeners(r.Model.Listeners)
	ctx, cancel := context.WithTimeout(ctx, kernelTimeout)
	defer cancel()
	desired := forward.Plan(r.Model, d.inForce.Load().options.VIPs...)
	desired.AskForDirectReturn(r.Direct.Ports)
	desired.Masquerade(r.Direct.Draining)
	d.kernel.Set(ctx, desired)
}
