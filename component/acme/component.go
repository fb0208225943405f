package acme

import (
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"headgate/api/admin"
	"headgate/component"
	"headgate/component/acme/secrets"
	"headgate/gateway/claim"
	"headgate/gateway/compose"
	"headgate/gateway/problem"
	"headgate/group/gossip"
	"headgate/sync/assemble"
	"headgate/sync/assemble/routing"
)

// topic names the channel through which gateway hosts exchange certificates and challenges.
const topic gossip.Topic = "acme"

// Component connects ACME to the daemon. The setting acme.email turns ACME on. It stays off in the temporary gateway that some commands
// start. The returned Manager is nil while ACME is off.
func Component(h *component.Host) (component.Component, *Manager) {
	if !h.Config.ACME.Enabled() || h.IsTemporary {
		return disabledComponent(h), nil
	}
	m := New(configOf(h))
	return component.Component{
		Name:          "acme",
		Tasks:         m.Tasks(),
		ShutdownStage: component.StopWithSources,
		Layer:         &m.overlay, // adds the issued certificates to the daemon's input, as synthetic Secrets
		AfterBuild:    m.addProblems,
		AfterSync:     func(run component.Sync) { m.Want(run.Result.CertificateOrders) }, // tells m which names need a certificate
		Status:        func(s *admin.Status) { s.ACME = m.Faults() },
		Metrics:       metricTable().Collector(func() *Manager { return m }),
		MetricDocs:    metricTable().Docs(),
		Operations:    operations(m),
		Topics:        map[gossip.Topic]http.Handler{topic: m},
	}, m
}

// disabledComponent returns the component for a host on which ACME is off. It orders nothing, but still serves the certificates that this
// host has stored (the leftovers), because removing acme.email must not break HTTPS.
func disabledComponent(h *component.Host) component.Component {
	c := component.Component{
		Name:       "acme",
		Operations: operations(nil), // Even without a Manager, the API reference is generated from these.
		MetricDocs: metricTable().Docs(),
		Topics:     map[gossip.Topic]http.Handler{topic: http.HandlerFunc(serveDisabled)},
	}
	if h.IsTemporary {
		return c
	}
	if leftovers := loadLeftovers(h.Paths.ACME, h.Log.With("component", "acme")); leftovers != nil {
		c.Layer = &leftovers.overlay
		c.AfterBuild = withoutIssuedSecretProblems
	}
	return c
}

func configOf(h *component.Host) Config {
	cfg := Config{
		ACME:      h.Config.ACME,
		Host:      h.Name,
		Dir:       h.Paths.ACME,
		SetTokens: h.Proxy.SetTokens, // gives the proxy its responses to HTTP-01 challenges
		Socket:    h.Paths.ACMESocket,
		Resolver:  h.Config.DNS.Servers,
		// Served lists the certificates that the proxy still has from before the daemon's start.
		Served:    func() []string { return issuedNames(h.SavedObjectNames()) },
		Addresses: func() []netip.Addr { return publicAddresses(h) },
		Listeners: h.Config.Listeners,
		UserAgent: "headgate/" + h.Version,
		Now:       time.Now,
		Log:       h.Log.With("component", "acme"),
	}
	if len(cfg.DNS.Resolvers) > 0 { // The name servers in the acme section take precedence over the general ones.
		cfg.Resolver = cfg.DNS.Resolvers
	}
	if h.Config.InGroup() {
		cfg.Group = h.Channel(topic)
	}
	if h.Cluster != nil {
		cfg.Cluster = secrets.New(cfg.SecretNamespace, h.Cluster.Client)
	}
	return cfg
}

// issuedNames returns the host names of the ACME certificates in a list of the proxy's objects. A certificate appears in that list as
// "cert/<namespace>/<name>", and ACME certificates have a pseudo-namespace, as in "cert/@acme/shop.example".
func issuedNames(objectNames []string) (names []string) {
	for _, objectName := range objectNames {
		if name, found := strings.CutPrefix(objectName, "cert/"+claim.IssuedNamespace+"/"); found {
			names = append(names, name)
		}
	}
	return names
}

// publicAddresses returns the addresses that a hostname's DNS record may point to in order to reach this gateway.
func publicAddresses(h *component.Host) []netip.Addr {
	hostAddresses, _ := assemble.OwnAddresses() // an incomplete list only affects error hints and early retries
	options := h.CurrentOptions()
	all := slices.Concat(hostAddresses, options.VIPs, options.PublicAddresses) // VIPs are the virtual IPs that move between the gateway hosts
	// Add the addresses of the Gateways. Result is the daemon's last build, and is nil before the first.
	if r := h.LoopStatus().Result; r != nil && r.Model.Gateways != nil {
		all = append(all, r.Model.Gateways.Addresses...)
	}
	return all
}

// addProblems reports failed orders on the objects that requested the certificates.
func (m *Manager) addProblems(r *compose.Result) *compose.Result {
	return routing.WithProblems(withoutIssuedSecretProblems(r), m.Problems())
}

// withoutIssuedSecretProblems removes the problems that concern ACME's synthetic Secrets, because users can neither see nor edit them.
func withoutIssuedSecretProblems(r *compose.Result) *compose.Result {
	ofIssuedSecret := func(p problem.Problem) bool { return p.Object.Namespace == claim.IssuedNamespace }
	if slices.ContainsFunc(r.Problems, ofIssuedSecret) {
		r = new(*r) // Change a copy, not the caller's result.
		r.Problems = slices.DeleteFunc(slices.Clone(r.Problems), ofIssuedSecret)
	}
	return r
}
