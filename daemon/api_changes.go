package daemon

import (
	"context"
	"errors"
	"net/http"

	"headgate/api"
	"headgate/api/admin"
	"headgate/api/loglevel"
	"headgate/api/vipclient"
	"headgate/config"
	"headgate/internal/socket"
	"headgate/sync/assemble"
)

type vipInput struct {
	VIP string `path:"vip" doc:"Name or address of the VIP."`
}

type drainInput struct {
	Force bool `query:"force" doc:"Hand the VIPs over even if all other hosts have a worse grade than this one."`
}

type reloadInput struct {
	Force bool `query:"force" doc:"Apply the file even if it names a missing EdgePolicy, and so closes routes."`
}

type acceptInput struct {
	DeletionOnly bool `query:"deletionOnly" doc:"Confirm a mass deletion or nothing, unlike headgate accept, which also ends a quarantine or switches the cluster."`
}

type moveInput struct {
	vipInput
	Body struct {
		Host string `json:"host"`
	}
}

type processInput struct {
	Process string `query:"process" doc:"daemon (the default) or vip."`
}

type levelInput struct {
	processInput
	Body loglevel.Answer
}

func (srv *apiServer) changeOperations() []api.Operation {
	return []api.Operation{
		api.Write("drain", "POST /drain", "Move all VIPs away from this host. It does not wait for open connections.",
			func(ctx context.Context, in drainInput) (vipclient.Done, error) {
				return srv.sendVIPCommand(ctx, "drain", vipclient.Order{Force: in.Force})
			}),
		api.Write("undrain", "POST /undrain", "Let this host take VIPs again.", func(ctx context.Context, _ api.None) (vipclient.Done, error) {
			return srv.sendVIPCommand(ctx, "undrain", vipclient.Order{})
		}),
		api.Write("moveVIP", "POST /vips/{vip}/move", "Move a VIP to a host.", func(ctx context.Context, in moveInput) (vipclient.Done, error) {
			if in.Body.Host == "" {
				return vipclient.Done{}, api.Errorf(http.StatusBadRequest, `host is missing: send a body such as {"host": "edge2"}`)
			}
			return srv.sendVIPCommand(ctx, "move", vipclient.Order{VIP: in.VIP, Host: in.Body.Host})
		}),
		api.Write("releaseVIP", "POST /vips/{vip}/release", "Release a VIP on this host.",
			func(ctx context.Context, in vipInput) (vipclient.Done, error) {
				return srv.sendVIPCommand(ctx, "release", vipclient.Order{VIP: in.VIP})
			}),
		api.Write("accept", "POST /accept", "Confirm that the objects which the loss guard still serves are really gone.",
			func(_ context.Context, in acceptInput) (admin.Acceptance, error) {
				accepted, err := srv.accept(in)
				return accepted, withStatus(http.StatusConflict, err)
			}),
		api.Read("previewReload", "GET /reload", "The changes that a reload would make.",
			func(ctx context.Context, _ api.None) (admin.Reconfiguration, error) {
				r, err := srv.reloader.Preview(ctx)
				return r.Normalized(), withStatus(http.StatusConflict, err)
			}).WithRole(api.Admin), // Only for administrators, because errors quote the configuration file.
		api.Write("reload", "POST /reload", "Read the configuration file again.",
			func(ctx context.Context, in reloadInput) (admin.Reconfiguration, error) {
				r, err := srv.reloader.Reload(ctx, in)
				return r.Normalized(), withStatus(http.StatusConflict, err)
			}),
		api.Read("getLogLevel", "GET /log-level", "The log level.", func(ctx context.Context, in processInput) (loglevel.Answer, error) {
			return srv.logLevel(ctx, in, "") // "" only reads the level
		}),
		api.Write("setLogLevel", "PUT /log-level", "Set the log level until the next reload or restart.",
			func(ctx context.Context, in levelInput) (loglevel.Answer, error) {
				level, err := loglevel.Parse(string(in.Body.Level))
				if err != nil {
					return loglevel.Answer{}, withStatus(http.StatusBadRequest, err)
				}
				return srv.logLevel(ctx, in.processInput, level)
			}),
	}
}

// onBehalfOfCaller adds the API caller's name to ctx, so that the VIP process records that name and not just the daemon.
func onBehalfOfCaller(ctx context.Context) context.Context {
	return socket.OnBehalfOf(ctx, api.ExchangeOf(ctx).Caller.Name)
}

func (srv *apiServer) sendVIPCommand(ctx context.Context, name string, args vipclient.Order) (vipclient.Done, error) {
	message, err := vipclient.Command(onBehalfOfCaller(ctx), vipclient.PathsOf(srv.env.config), name, args)
	if errors.Is(err, vipclient.ErrRefused) {
		return vipclient.Done{}, withStatus(http.StatusConflict, err)
	}
	return vipclient.Done{Message: message}, withStatus(http.StatusServiceUnavailable, err)
}

func (srv *apiServer) logLevel(ctx context.Context, in processInput, wanted config.LogLevel) (loglevel.Answer, error) {
	switch in.Process {
	case "", "daemon":
		if wanted != "" {
			loglevel.Set(srv.reloader.level, wanted, srv.env.log)
		}
		return loglevel.Current(srv.reloader.level), nil
	case "vip":
		level, err := loglevel.GetOrSet(onBehalfOfCaller(ctx), vipclient.PathsOf(srv.env.config).Socket, wanted)
		return loglevel.Answer{Level: level}, withStatus(http.StatusServiceUnavailable, err)
	}
	return loglevel.Answer{}, api.Errorf(http.StatusBadRequest, "process: %q is not known: write daemon or vip", in.Process)
}

// accept performs only the first action that applies, so that one `headgate accept` never confirms two things.
func (srv *apiServer) accept(in acceptInput) (result admin.Acceptance, err error) {
	heldBack := srv.syncer.applyHeldDeletions()
	if !heldBack.Since.IsZero() {
		// The deleted routes will disappear in a moment. The health report would warn about that sudden loss, so tell it to expect one.
		srv.reporter.symptoms.dismissLosses(acceptGracePeriod)
		return admin.Acceptance{Held: assemble.Held(heldBack)}, nil
	}
	if in.DeletionOnly {
		return result, nil
	}
	result.Endpoints = srv.components.quarantine.Accept()
	if result.Endpoints > 0 {
		return result, nil
	}
	// The grace period is 0, because no further losses are expected.
	result.Dismissed = srv.reporter.symptoms.dismissLosses(0)
	if monitor := srv.components.servedState; monitor != nil && !result.Dismissed {
		result.Group, err = monitor.Accept()
	}
	return result, err
}
