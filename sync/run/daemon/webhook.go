package daemon

import (
	"context"
	"net/netip"

	"headgate/gateway/snapshot"
	"headgate/sync/api/admin"
	"headgate/sync/assemble"
	"headgate/sync/component/webhook"
	"headgate/sync/config"
)

// openWebhook leaves d.webhook nil while it is off.
func (d *daemon) openWebhook() {
	listen, on := d.config.Webhook.Address()
	if !on {
		return
	}
	if d.config.Kubeconfig == "" {
		d.log.Warn("webhook.listen has no effect without a cluster: check manifests with headgate lint")
		return
	}
	secret, _ := config.ParseKey(d.config.Webhook.Secret) // config has checked it
	d.webhook = webhook.New(webhook.Config{
		Listen: listen, Secret: secret, File: d.paths.WebhookKeys, ClientCA: d.config.Webhook.ClientCA, Namespaces: d.config.Namespaces,
		Proxy: askedProxy{d.control, d}, Lookup: d.source.lookup, Log: d.log.With("component", "webhook"),
		Objects: func() *snapshot.Snapshot {
			s, _ := d.source.objects.Snapshot() // complete since the first pass
			return d.acme.Over(d.overlay.Over(d.plugins.Over(s)))
		},
		Addresses: func() (own, apiServers []netip.Addr) {
			own, _ = assemble.OwnAddresses() // the loop reports the error
			return own, d.source.apiServers()
		},
	})
	d.metrics.Include(func(context.Context) admin.Collector { return d.webhook })
}

func (d *daemon) serveWebhook(ctx context.Context) error {
	if d.webhook == nil {
		return idle(ctx)
	}
	return d.webhook.Run(ctx)
}
