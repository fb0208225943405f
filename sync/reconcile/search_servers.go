package reconcile

import (
	"cmp"
	"context"
	"slices"

	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
)

// newServerSearch returns the second step of the search for the cause of a failed `nginx -t`.
// The first step tests the profiles (per-route proxy settings). This step bisects the new TLS servers, which are the server blocks for
// hostnames with their own ciphers or client certificates, and adds to the first step's result. It may run on another goroutine.
func (l *Loop) serverSearch(ctx context.Context, m *model.Model, size int64, full nginxconf.Config) func(findings) findings {
	suspects := slices.DeleteFunc(slices.Clone(full.HostTLS.Servers), l.acceptedServer)
	profiles, _ := l.suspects(full)
	layout := l.layout(nil)
	proxy := l.cfg.Proxy
	try := func(servers []*model.TLSServer) error {
		bare := &model.Model{Settings: m.Settings, Listeners: m.Listeners, HostTLS: model.HostTLS{Servers: servers, Hosts: full.HostTLS.Hosts}}
		c, err := renderFor(bare, size, layout)
		if err != nil {
			return err
		}
		return proxy.Test(ctx, confOf(c))
	}
	return func(f findings) findings {
		if f.err != nil {
			return f
		}
		f.err = bisect(suspects, try, func(s *model.TLSServer, why string) { f.servers = append(f.servers, serverCulprit{s.ID, why}) })
		if f.err != nil || len(f.servers)+len(f.culprits) == 0 {
			return f
		}
		if len(f.culprits) == 0 {
			f.cleared = profiles // only servers were at fault, so all new profiles are valid
		}
		for _, s := range suspects {
			if !slices.ContainsFunc(f.servers, func(c serverCulprit) bool { return c.id == s.ID }) {
				f.clearedServers = append(f.clearedServers, s.ID)
			}
		}
		return f
	}
}

type serverCulprit struct{ id, why string }

// isServerAccepted reports whether nginx already runs a TLS server, or has accepted it in a search.
func (l *Loop) acceptedServer(s *model.TLSServer) bool {
	return l.cleared[s.ID] || slices.ContainsFunc(l.applied.Config.HostTLS.Servers, func(runs *model.TLSServer) bool { return runs.ID == s.ID })
}

// hostTLSDuringSearch returns the TLS settings to load while a search is running. A hostname gets its desired TLS server if nginx is
// known to accept it, and otherwise keeps its previous server. So a steady stream of invalid settings cannot delay another hostname's
// update, such as a new revocation list.
func (l *Loop) handshakesDuringSearch(desired model.HostTLS) model.HostTLS {
	runs := l.applied.Config.HostTLS
	accepted := map[string]*model.TLSServer{}
	former := map[model.HostKey]model.TLSHost{}
	for _, s := range slices.Concat(runs.Servers, desired.Servers) {
		if l.acceptedServer(s) {
			accepted[s.ID] = s
		}
	}
	for _, h := range runs.Hosts {
		former[h.Key()] = h
	}
	var next model.HostTLS
	for _, h := range desired.Hosts {
		if h.Server != "" && accepted[h.Server] == nil {
			if h = former[h.Key()]; h.Name == "" {
				continue // the hostname has no previous server
			}
		}
		next.Hosts = append(next.Hosts, h)
		if s := accepted[h.Server]; s != nil && !slices.Contains(next.Servers, s) {
			next.Servers = append(next.Servers, s)
		}
	}
	slices.SortFunc(next.Servers, func(a, b *model.TLSServer) int { return cmp.Compare(a.ID, b.ID) })
	return next
}
