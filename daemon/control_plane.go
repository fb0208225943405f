package daemon

import (
	"context"
	"time"

	"headgate/api/vipclient"
	"headgate/component"
	"headgate/internal/tick"
)

// credentialsInterval is how soon a restarted VIP process has the credentials again.
const credentialsInterval = 2 * time.Second

// controlPlaneCredentials is the component that passes the kubeconfig's credentials to the VIP process, which checks the API servers.
func controlPlaneCredentials(h *component.Host) component.Component {
	c := component.Component{Name: "control-plane"}
	if h.Private || h.Cluster == nil {
		return c
	}
	run := func(ctx context.Context) error {
		for {
			select {
			case <-ctx.Done():
				return nil
			case <-tick.After(credentialsInterval):
			}
			if !h.CurrentConfig().VIP.ControlPlane.Enabled() {
				continue
			}
			// The status already reports a VIP process that is down or needs a restart.
			if err := vipclient.SendCredentials(ctx, vipclient.PathsOf(h.Config), h.Cluster.Credentials()); err != nil {
				h.Log.Debug("the VIP process did not accept the credentials for its checks of the API servers", "err", err)
			}
		}
	}
	c.Tasks = []component.Task{{Run: run}}
	return c
}
