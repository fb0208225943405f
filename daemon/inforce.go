package daemon

import (
	"net/netip"
	"sync"
	"time"

	"headgate/component"
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/nginxconf"
	"headgate/gateway/translate/gatewayapi"
	"headgate/internal/wakeup"
	"headgate/sync/assemble"
	"headgate/sync/reconcile"
	"headgate/sync/status/kubestatus"
	"headgate/sync/status/programmed"
)

// inForce is a configuration and what the loop builds and renders by it. It is never changed once it is made.
type inForce struct {
	config   config.Config
	options  compose.Options
	layout   nginxconf.Layout
	compat   fromConfigMap
	included included
}

// compose translates a configuration, and logs warnings about it.
func (d *daemon) compose(c config.Config, i included) *inForce {
	machine := d.machine
	machine.OpenFiles = assemble.OpenFiles(c)
	f := &inForce{config: c, options: assemble.Build(c), layout: assemble.Layout(c, d.paths, machine), included: i}
	f.layout.Private = d.private
	f.layout.Includes = i.Files
	if d.listens {
		f.layout.Private = false
		f.layout.ErrorQueue = ""
		f.layout.Includes = nil
	}
	f.options.Dashboard.Address, _ = d.site.Listener.Address() // none while the port is in use
	f.options.Firewall = assemble.Firewall(c, f.layout)
	if fault := d.geoip.Fault(); fault != nil && !d.geoip.Ready() {
		f.options.NoCountries = "geoipDatabase cannot be used: " + fault.Error()
	}
	for _, l := range assemble.Lacking(c, machine.Features) {
		d.log.Warn("the proxy does not support what is configured", "key", l.Key, "feature", l.Feature, "served", l.Served, "needed", l.Needed)
	}
	f.options.Listeners = assemble.Served(f.options.Listeners, machine.Features)
	if c.UseForwardedHeaders && len(c.TrustedProxies) == 0 {
		d.log.Warn("useForwardedHeaders is on and trustedProxies is empty: X-Forwarded-* headers are not trusted from any client")
	}
	if c.Listeners.ProxyProtocol && len(c.TrustedProxies) == 0 {
		d.log.Warn("listeners.proxyProtocol is on and trustedProxies is empty: no PROXY header names the client")
	}
	return f
}

// configure has the loop work with f and its builder.
func (d *daemon) configure(c *reconcile.Config, f *inForce, builder *loopBuilder) {
	c.Builder = builder
	c.Layout = f.layout
	c.Settings = f.options.Settings
	c.Listeners = f.options.Listeners
	c.Window = time.Duration(f.config.Reconcile.Window)
	c.MaxDelay = time.Duration(f.config.Reconcile.MaxDelay)
	builder.reach = assemble.Reach(f.config)
	builder.compat = f.compat
	builder.options = f.options
	c.Adapt = d.followConfigMap(f, builder)
	if f.compat.lost {
		c.Listeners = nil // a proxy that is started from the state log would lack restrictions
	}
	saveIncluded := sync.OnceFunc(func() { d.saveIncluded(f.included) })
	c.Applied = func(p reconcile.Pass) {
		saveIncluded()
		d.ways.Applied()
		wakeup.Send(d.loaded)
		d.problems.Observe(p.Result.Problems)
		kept := builder.LastGood()
		d.lastGood.Keep(kept)
		d.inventory.outline.Store(nil)
		d.inventory.history.Ports(time.Now(), p.Result.Model.Streams)
		d.components.AfterSync(component.Sync{
			Started: p.Started, Config: &f.config, Options: &f.options, Objects: p.Objects, Result: p.Result, Classless: kept.Classless,
		})
		gateways := gatewayapi.StatusesOf(p.Result.Report)
		d.programmed.Set(programmed.Applied{Statuses: gateways, Leases: p.Result.Leases, VIPs: f.options.VIPs})
		ingresses, problems := withoutShadowed(p.Result)
		d.source.afterPass(kubestatus.Desired{
			Snapshot: p.Objects, Served: ingresses, Problems: problems, Classless: kept.Classless, Freed: kept.Freed,
			Classes: p.Result.ListedClasses,
			Leases:  p.Result.Leases, Direct: p.Result.Direct.Addresses, Gateways: gateways, Policies: p.Result.Policies, HostAddresses: func() []netip.Addr { return d.hostAddresses(f) },
		})
	}
}
