package vipd

import (
	"context"
	"time"

	"headgate/internal/tick"
	"headgate/sync/assemble"
	"headgate/sync/nginx/luapush"
	"headgate/vip/fitness"
)

// withdrawalLifetime lets the proxy's answer outlast a restart of this process, but not its death.
const withdrawalLifetime = 15 * time.Second

// reportWithdrawal tells the proxy while its path /.headgate/health must answer 503. The daemon cannot do that, because it is stopped
// during the maintenance for which a host is drained.
func (p *Process) reportWithdrawal(ctx context.Context) error {
	proxy := luapush.New(luapush.Config{Socket: assemble.PathsOf(p.config).ControlSocket, Timeout: time.Second})
	defer proxy.Close()
	var check fitness.HealthCheck
	mayBeWithdrawn := false
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(time.Second):
		}
		// The call is repeated, because a restarted proxy has forgotten it. If the proxy does not answer, it fails its clients' checks anyway.
		if check.Fails(time.Now(), p.speaker.Status()) {
			_ = proxy.SetWithdrawn(ctx, withdrawalLifetime)
			mayBeWithdrawn = true
		} else if mayBeWithdrawn {
			_ = proxy.SetWithdrawn(ctx, 0) // After an error, the last call expires.
			mayBeWithdrawn = false
		}
	}
}
