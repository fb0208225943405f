package daemon

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"headgate/api"
	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/group/gossip"
	"headgate/ops/backends"
	"headgate/ops/explain"
	"headgate/sync/nginx/luapush"
)

// Each operation responds with the JSON that the matching command prints with -o json.
func (srv *apiServer) queryOperations() []api.Operation {
	return []api.Operation{
		api.Read("getStatus", "GET /status", "The state of this host, as `headgate status`.",
			func(ctx context.Context, _ api.None) (admin.Status, error) {
				return srv.reporter.withFailures(ctx, srv.reporter.status).Normalized(), nil
			}),
		api.Read("listProblems", "GET /problems", "The errors and warnings of objects.", srv.listProblems),
		api.Read("listPeers", "GET /peers", "All Service ports, as `headgate backends`.", srv.listPeers),
		api.Read("getPeers", "GET /peers/{upstream...}", "The endpoints of one Service port, as `headgate backends SERVICE_PORT`.", srv.getPeers),
		api.Read("getReach", "GET /reach", "How pods are reached, as `headgate reach`.", func(context.Context, api.None) (reach.Report, error) {
			report, err := srv.syncer.reachReport()
			return report, withStatus(http.StatusServiceUnavailable, err)
		}),
		api.Read("getVIPs", "GET /vips", "The VIPs and their hosts, as `headgate vip status`.",
			func(ctx context.Context, _ api.None) (vipclient.Status, error) {
				status, err := vipclient.FetchStatus(ctx, vipclient.PathsOf(srv.env.config))
				return status, withStatus(http.StatusServiceUnavailable, err)
			}),
		api.Read("getBGP", "GET /bgp", "The BGP sessions and routes, as `headgate bgp status`.",
			func(ctx context.Context, _ api.None) (vipclient.BGP, error) {
				status, err := vipclient.FetchBGP(ctx, vipclient.PathsOf(srv.env.config))
				return status, withStatus(http.StatusServiceUnavailable, err)
			}),
		api.Read("getGossip", "GET /gossip", "The edge hosts of the group, as `headgate gossip status`.",
			func(ctx context.Context, _ api.None) (gossip.Status, error) {
				status, err := gossip.FetchStatus(ctx, vipclient.PathsOf(srv.env.config).Socket)
				return status, withStatus(http.StatusServiceUnavailable, err)
			}),
		api.Read("explain", "POST /explain", "How a request is routed, as `headgate explain`.", srv.explainRequest),
		api.Poll("revision", "The desired revision and the one that the proxy serves.", time.Second/2,
			func(context.Context) (admin.Revision, error) {
				s := srv.syncer.loop.Status()
				return admin.Revision{Desired: s.Desired, Applied: s.Applied}, nil
			}),
	}
}

func withStatus(status int, err error) error {
	if err == nil {
		return nil
	}
	return api.Errorf(status, "%v", err)
}

type problemsInput struct {
	api.Paging
	Namespace string `query:"namespace" doc:"Only objects of this namespace."`
}

func (srv *apiServer) listProblems(_ context.Context, in problemsInput) (api.Page[admin.Problem], error) {
	problems := slices.DeleteFunc(srv.reporter.daemonStatus().Problems, func(p admin.Problem) bool {
		return in.Namespace != "" && p.Namespace != in.Namespace
	})
	return api.Paginate(in.Paging, problems, admin.Problem.Line), nil
}

type peersPage struct {
	backends.List
	Total int `json:"total"`
	Next  int `json:"next,omitempty"`
}

func (srv *apiServer) listPeers(ctx context.Context, in api.Paging) (peersPage, error) {
	page := api.Paginate(in, srv.syncer.upstreams(), func(u *model.Upstream) string { return string(u.ID) })
	list, err := backends.ListAll(ctx, srv.telemetry.endpointViews(), page.Items)
	return peersPage{List: list, Total: page.Total, Next: page.Next}, withStatus(http.StatusBadGateway, err)
}

type peersInput struct {
	Upstream string `path:"upstream" doc:"namespace/service/port, or a unique prefix of it."`
}

func (srv *apiServer) getPeers(ctx context.Context, in peersInput) (luapush.UpstreamPeers, error) {
	view, err := backends.PeersOf(ctx, srv.telemetry.endpointViews(), srv.syncer.upstreams(), in.Upstream)
	if errors.Is(err, backends.ErrUnknown) {
		return view, withStatus(http.StatusNotFound, err)
	}
	loopStatus := srv.syncer.loop.Status()
	backends.NamePods(view, loopStatus.Result, loopStatus.Objects)
	return view, withStatus(http.StatusBadGateway, err)
}

func (srv *apiServer) explainRequest(ctx context.Context, in struct{ Body explain.Query }) (explain.Explanation, error) {
	e, err := srv.explain.explainRequest(ctx, in.Body)
	if errors.Is(err, explain.ErrInvalidQuery) {
		return e, withStatus(http.StatusBadRequest, err)
	}
	return e, withStatus(http.StatusBadGateway, err)
}
