package webhook

import (
	"net"
	"net/netip"

	"headgate/component"
	"headgate/config"
	"headgate/sync/assemble"
)

// Component connects the admission webhook to the daemon.
func Component(h *component.Host) component.Component {
	c := component.Component{Name: "webhook", MetricDocs: metricTable().Docs()}
	address, enabled := h.Config.Webhook.Address()
	if !enabled {
		return c
	}
	if h.Cluster == nil {
		h.Log.Warn("webhook.listen has no effect without a cluster: check manifests with headgate lint")
		return c
	}
	s := New(configOf(h))
	port := component.TCPServer{
		Key:     "webhook.listen",
		Address: address.String(),
		Options: net.ListenConfig{Control: freeBind},
		Serve:   s.serve,
	}
	c.Tasks = []component.Task{
		{Start: s.restoreKeys, Run: s.reviewer.run},
		{Run: s.keyring.saver.Run},
		{Start: s.checkClientCA},
		port.Task(),
	}
	c.ShutdownStage = component.StopBeforeSources // At shutdown, the last requests still need the cluster's objects.
	c.Metrics = metricTable().Collector(func() *Server { return s })
	c.AfterSync = func(run component.Sync) {
		s.UpdateAfterReconcile(Pass{
			Options:         run.Options,
			StrictPathTypes: run.Config.Webhook.StrictPathTypes,
			Result:          run.Result,
			Objects:         run.Objects,
			Classless:       run.Classless,
		})
	}
	return c
}

func configOf(h *component.Host) Config {
	secret, _ := config.ParseKey(h.Config.Webhook.Secret) // validated when the configuration was loaded
	return Config{
		Secret:     secret,
		File:       h.Paths.WebhookKeys,
		ClientCA:   h.Config.Webhook.ClientCA,
		Namespaces: h.Config.Namespaces,
		Objects:    h.NewestObjects,
		Proxy:      h.Validator,
		Lookup:     h.Cluster.Lookup,
		Log:        h.Log.With("component", "webhook"),

		ForbidsSecrets: h.Cluster.ForbidsSecrets,
		Addresses: func() (own, apiServers []netip.Addr) {
			own, _ = assemble.OwnAddresses() // the reconcile loop reports this error
			return own, h.Cluster.APIServers()
		},
	}
}
