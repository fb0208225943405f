package ingresshost

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/model"
)

// A host with its own client CA or ciphers needs a separate server block in nginx.conf. Each block repeats every profile (set of proxy
// settings), so the number of blocks is limited, and more blocks leave room for fewer profiles.
const (
	MaxServers      = 32     // server blocks per namespace
	maxServerHosts  = 10_000 // hosts per namespace that use such blocks
	MaxTotalServers = 128
)

// tlsServers tracks the hosts that need their own TLS settings.
type tlsServers struct {
	wanted      map[model.HostKey]*serverRequest // the server block that each host requests
	denied      map[model.HostKey]bool           // the hosts whose request exceeds a limit
	authorities certs.Cache[*certs.Authority]    // the parsed Secrets with client CAs
	changed     bool                             // set if list must be computed again
	list        model.HostTLS                    // the result, for the model
}

func newTLSServers() tlsServers {
	return tlsServers{wanted: map[model.HostKey]*serverRequest{}, authorities: certs.Cache[*certs.Authority]{}}
}

// recordRequest records which server block a host needs. host is nil if the host was removed.
func (s *tlsServers) recordRequest(key model.HostKey, host *Built) {
	if host != nil && host.server != nil {
		s.wanted[key] = host.server
		s.changed = true
	} else if len(s.wanted) > 0 {
		// A host without a request still matters if it had one, or if it is below a wildcard that has one. In the second case, it must
		// be listed with the default server, so that it does not inherit the wildcard's TLS settings.
		s.changed = s.changed || s.wanted[key] != nil || s.wanted[wildcardAbove(key)] != nil
		delete(s.wanted, key)
	}
}

// wildcardAbove returns the wildcard that covers a host, such as *.example.com for shop.example.com.
func wildcardAbove(key model.HostKey) model.HostKey {
	_, parent, _ := strings.Cut(string(key.Name), ".")
	return model.HostName("*." + parent).In(key.Class)
}

// LimitServers decides which hosts get their server block, and rebuilds the hosts for which that decision has changed.
// rebuild must build all hosts in st.Inputs.DirtyHosts.
func (st *Stage) LimitServers(rebuild func()) {
	s := &st.servers
	s.authorities.ForgetUnused(st.certs.NamedSecretUsers) // Drop the cached CAs whose Secret has no users any more.
	if !s.changed {
		return
	}
	denied := s.hostsOverLimit()
	for key := range s.wanted {
		if denied[key] != s.denied[key] {
			st.Inputs.DirtyHosts[key] = struct{}{}
		}
	}
	s.denied = denied
	rebuild() // Rebuilding does not change the hosts' requests, so one pass is enough.
	before := len(s.list.Servers)
	s.list = st.listServers()
	s.changed = false
	if len(s.list.Servers) != before { // The number of blocks determines how many profiles fit.
		st.routing.MarkAllProfileQuotasChanged()
	}
}

// hostsOverLimit returns the hosts that get no server block. Blocks are granted in rounds: first the oldest request of each namespace,
// then the second oldest, and so on.
func (s *tlsServers) hostsOverLimit() map[model.HostKey]bool {
	// Sort the hosts by the age of the Ingress that makes the request, oldest first.
	keys := slices.SortedFunc(maps.Keys(s.wanted), func(x, y model.HostKey) int {
		return cmp.Or(claim.CompareAge(s.wanted[x].requester.Claim, s.wanted[y].requester.Claim), x.Compare(y))
	})
	// First apply the limits per namespace. Hosts with equal settings have the same server ID, and share a block. rounds[n] collects the
	// hosts that use the n-th distinct block of their namespace.
	var rounds [MaxServers][]model.HostKey
	denied := map[model.HostKey]bool{}
	hostCounts := map[string]int{}
	serverIDs := map[string][]string{}
	for _, key := range keys {
		namespace := s.wanted[key].requester.Meta.Namespace
		id := s.wanted[key].server.ID
		if len(serverIDs[namespace]) < MaxServers && !slices.Contains(serverIDs[namespace], id) {
			serverIDs[namespace] = append(serverIDs[namespace], id)
		}
		round := slices.Index(serverIDs[namespace], id) // -1 if the namespace has used up its blocks
		if round >= 0 && hostCounts[namespace] < maxServerHosts {
			hostCounts[namespace]++
			rounds[round] = append(rounds[round], key)
		} else {
			denied[key] = true
		}
	}
	// Then apply the total limit, round by round.
	granted := map[string]bool{}
	for _, key := range slices.Concat(rounds[:]...) {
		if id := s.wanted[key].server.ID; granted[id] || len(granted) < MaxTotalServers {
			granted[id] = true
		} else {
			denied[key] = true
		}
	}
	return denied
}

// listServers returns the granted server blocks and the hosts that use them, sorted.
func (st *Stage) listServers() model.HostTLS {
	hosts := map[model.HostKey]model.TLSHost{}
	servers := map[string]*model.TLSServer{}
	hasWildcard := false
	for key, request := range st.servers.wanted {
		if !st.servers.denied[key] {
			hosts[key] = model.TLSHost{
				Name: key.Name, Class: key.Class, Server: request.server.ID, Authority: request.authority, Source: request.requester.Source(),
			}
			servers[request.server.ID] = request.server
			hasWildcard = hasWildcard || key.Name.Wildcard()
		}
	}
	// A specific host must not inherit the TLS settings of a wildcard that covers it, so list it explicitly with the default server.
	if hasWildcard {
		for key := range st.Hosts {
			wildcard, covered := hosts[wildcardAbove(key)]
			hasOwnServer := hosts[key].Server != ""
			if covered && !hasOwnServer {
				hosts[key] = model.TLSHost{Name: key.Name, Class: key.Class, Source: wildcard.Source}
			}
		}
	}
	return model.HostTLS{
		Servers: slices.SortedFunc(maps.Values(servers), func(x, y *model.TLSServer) int { return cmp.Compare(x.ID, y.ID) }),
		Hosts:   slices.SortedFunc(maps.Values(hosts), func(x, y model.TLSHost) int { return x.Key().Compare(y.Key()) }),
	}
}
