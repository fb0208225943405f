package daemon

import (
	"context"
	"net/http"

	"headgate/sync/answers/gateways"
	"headgate/sync/api"
)

func (d *daemon) listGateways(_ context.Context, q gateways.Query) (gateways.List, error) {
	result := d.loop.Status().Result
	if result == nil {
		return gateways.List{}, api.Errorf(http.StatusServiceUnavailable, "it has not read the source yet; Gateways are served as they were: see headgate status")
	}
	return gateways.Of(result, q), nil
}
