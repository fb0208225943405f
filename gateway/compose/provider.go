package compose

import (
	"fmt"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/filter/authenticate/provider"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// keyOfProvider stands for an identity provider among the Services that a policy was resolved from. No Service has such a key.
func keyOfProvider(id string) snapshot.Key { return snapshot.Key{Namespace: "#provider", Name: id} }

func (in *inputs) takeProviders(now []*snapshot.Provider) {
	keyOf := func(p *snapshot.Provider) snapshot.Key { return keyOfProvider(p.ID) }
	snapshot.EachChange(in.last.Providers, now, keyOf, func(key snapshot.Key, _, p *snapshot.Provider) {
		put(in.fetched, key.Name, p)
		in.dirtyServices[key] = struct{}{}
	})
}

// noteProviders finds the identity providers that a policy has shared, and their state.
func (p *resolvedPolicy) noteProviders(problems []problem.Problem) {
	for name, s := range p.shared {
		if value, is := s.Value.(provider.Provider); is && value.Fetch != nil {
			store(&p.providers, name, s)
			if p.status.Provider = max(p.status.Provider, edgepolicy.ProviderReady); value.Pending {
				p.status.Provider = edgepolicy.ProviderPending
			}
		}
	}
	if at := slices.IndexFunc(problems, func(p problem.Problem) bool { return p.Reason == problem.ProviderUnavailable }); at >= 0 {
		p.status.Provider, p.status.ProviderFault = edgepolicy.ProviderFailing, problems[at]
	}
}

func (w *filterWorld) Provider(id string) *snapshot.Provider {
	w.seenServices = append(w.seenServices, keyOfProvider(id))
	return w.inputs.fetched[id]
}

// Server sends calls to this gateway through its listener. The routes that a worker would find depend on the listener of the client's
// request, so a tenant's Gateway could answer in the place of the provider. At the listener, the certificate proves who answers.
func (w *filterWorld) Server(url *claim.URL, setting claim.Setting) (model.UpstreamID, []problem.Problem) {
	b := &remoteBuild{hostBuild: w.hostBuild, version: w.c.version, field: setting.Field, url: url}
	var id model.UpstreamID
	var why string
	if service, certain := snapshot.ServiceOfName(url.Host); certain {
		id, why = b.inCluster(service)
	} else {
		id, why = b.outside(url.Host)
	}
	switch {
	case id != "" || why != "":
	case url.TLS:
		id = b.useUpstream(upstreamRef{service: snapshot.Key{Namespace: b.version.Meta.Namespace, Name: url.Host}, port: url.Port, policy: byURL, own: true})
	default:
		b.fail(problem.AddressRefused, fmt.Sprintf("host %q of the URL is this gateway", url.Host), "write https://")
	}
	return id, b.found
}
