package daemon

import (
	"context"
	"net/http"

	"headgate/api"
	"headgate/ops/gateways"
)

type gatewaysQuery struct {
	gateways.Query
	api.Narrowing
}

type gatewaysPage struct {
	gateways.List
	Total int `json:"total"`
	Next  int `json:"next,omitempty"`
}

func (srv *apiServer) listGateways(_ context.Context, in gatewaysQuery) (gatewaysPage, error) {
	result := srv.syncer.loop.Status().Result
	if result == nil {
		return gatewaysPage{}, api.Errorf(http.StatusServiceUnavailable,
			"the daemon has not read the source yet; Gateways keep their previous state: see headgate status")
	}
	selected := gateways.Of(result, in.Query).Gateways
	searchableText := func(g gateways.Gateway) string { return g.Name + " " + g.Class + " " + string(g.State) }
	page := api.Narrow(in.Narrowing, selected, searchableText)
	return gatewaysPage{List: gateways.List{Gateways: page.Items}, Total: page.Total, Next: page.Next}, nil
}
