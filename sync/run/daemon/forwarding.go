package daemon

import (
	"context"
	"time"

	"headgate/gateway/forward"
	"headgate/gateway/model"
)

// kernelTimeout bounds what a VIP process that hangs costs a pass.
const kernelTimeout = time.Second

// forward gives the kernel its part of a model before the proxy gets the rest. Source ranges are thus in force before a listener
// opens, and a revision that is reported as applied is in the kernel, too.
func (d *daemon) forward(ctx context.Context, m *model.Model) {
	ctx, cancel := context.WithTimeout(ctx, kernelTimeout)
	defer cancel()
	d.kernel.Set(ctx, forward.Plan(m, d.inForce.Load().options.VIPs...))
}
