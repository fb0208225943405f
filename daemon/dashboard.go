package daemon

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"

	"headgate/api"
	"headgate/api/auth"
	"headgate/api/dashboard"
	"headgate/config"
	"headgate/web"
)

func (d *daemon) openDashboard(ctx context.Context) {
	log := d.log.With("component", "dashboard")
	d.site = dashboard.Site{
		Listener: listenForDashboard(ctx, d.config, log), Keyring: auth.Open(d.config.StateDir, log),
		Files:     web.Files(),
		PublicURL: func() string { return d.inForce.Load().config.Dashboard.URL },
	}
	d.configureTokens(d.config.Dashboard.Tokens)
	if _, err := d.site.Listener.Address(); err != nil && d.config.Dashboard.Listen != "" {
		level := slog.LevelWarn
		if d.config.Proxy.Mode == config.Managed { // such daemons often run side by side
			level = slog.LevelInfo
		}
		log.Log(ctx, level, "the dashboard is not served", "reason", err)
	}
}

// listenForDashboard leaves the port to any other use in the configuration, which may be older than the dashboard.
func listenForDashboard(ctx context.Context, c config.Config, log *slog.Logger) *dashboard.Listener {
	own, err := netip.ParseAddrPort(c.Dashboard.Listen)
	if err != nil {
		return dashboard.Off("dashboard.listen is empty: write 127.0.0.1:9792 and restart the daemon")
	}
	others := slices.Concat(c.Listeners.HTTP, c.Listeners.HTTPS)
	for _, listen := range []string{c.Metrics.Listen, c.Metrics.Remote.Listen, c.VIP.MetricsListen} {
		if a, err := netip.ParseAddrPort(listen); err == nil {
			others = append(others, a)
		}
	}
	for _, a := range others {
		if own.Port() != 0 && a.Port() == own.Port() && (a == own || a.Addr().IsUnspecified()) {
			return dashboard.Off("the configuration uses " + a.String() + " for something else: write another dashboard.listen and restart the daemon")
		}
	}
	return dashboard.Listen(ctx, c.Dashboard.Listen, log)
}

func (d *daemon) configureTokens(tokens []config.Token) {
	byHash := map[string]auth.Credential{}
	for _, t := range tokens {
		byHash[t.SHA256] = auth.Credential{Name: t.Name, Role: api.Role(t.Role)}
	}
	d.site.Keyring.Configure(byHash)
}

func (d *daemon) serveDashboard(ctx context.Context) error {
	d.site.Listener.Serve(ctx, d.site.Handler())
	return nil
}
