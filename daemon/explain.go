package daemon

import (
	"context"
	"encoding/json"
	"time"

	"headgate/gateway/model"
	"headgate/ops/explain"
	"headgate/ops/services"
	"headgate/sync/nginx/luapush"
	"headgate/sync/reconcile"
)

// explainService implements `headgate explain`, which shows how a given request would be handled.
// It combines the routing decision of the running nginx with the daemon's knowledge of the Kubernetes objects.
type explainService struct {
	luapush.Explainer
	control        *luapush.Client
	history        explain.History
	currentConfig  func() *activeConfig
	status         func() reconcile.Status
	observeStreams func(context.Context, *model.Model) services.Observer
}

// explainTimeout is long because, during a reload on a busy host, a request waits until the new workers of nginx have started.
const explainTimeout = 20 * time.Second

func newExplainService(env *environment, plane *dataPlane, loop *reconcile.Loop, history explain.History) *explainService {
	layout := env.active.Load().layout
	status := func() reconcile.Status {
		s := loop.Status()
		s.Result = plane.kept.addTo(s.Result, plane.stateLog)
		return s
	}
	return &explainService{
		Explainer: luapush.Explainer{
			HTTPSocket: layout.ExplainSocket(model.HTTP), HTTPSSocket: layout.ExplainSocket(model.HTTPS), Timeout: explainTimeout,
		},
		control: plane.control, currentConfig: env.active.Load, observeStreams: plane.observeStreams, history: history, status: status,
	}
}

func (s *explainService) Peers(ctx context.Context, upstream string) (json.RawMessage, error) {
	return s.control.Peers(ctx, upstream)
}

func (s *explainService) explainRequest(ctx context.Context, request explain.Query) (explain.Explanation, error) {
	options := s.currentConfig().options
	loopStatus := s.status()
	return explain.Explain(ctx, request, s, explain.DaemonState{
		Listeners:        options.Listeners,
		GatewayListeners: loopStatus.Opened,
		Settings:         options.Settings,
		Result:           loopStatus.Result,
		Snapshot:         loopStatus.Objects,
		Now:              time.Now(),
		Observe:          s.observeStreams,
		History:          s.history,
		ControlPlane:     controlPlaneOf(s.currentConfig().config),
	})
}
