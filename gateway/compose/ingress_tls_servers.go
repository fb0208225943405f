package compose

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/fairshare"
	"headgate/gateway/model"
)

// nginx.conf repeats every profile in every server, so servers are bounded, and many of them leave less room for profiles.
const (
	maxServers      = 32     // of one namespace
	maxServerHosts  = 10_000 // of one namespace
	maxServersOfAll = 128
	// maxLocations bounds profiles times servers. Each takes nginx 1.22 about 0.6 ms to load, and a reload may take 10 s.
	maxLocations = 8000
	// leastProfiles is what servers leave to a namespace in any case.
	leastProfiles = 8
)

// tlsServers collects the hosts that have a handshake of their own.
type tlsServers struct {
	wanted      map[model.HostName]*serverWish
	denied      map[model.HostName]bool
	authorities parsedSecrets[*authority]
	changed     bool
	list        model.HostTLS
}

func newTLSServers() tlsServers {
	return tlsServers{wanted: map[model.HostName]*serverWish{}, authorities: parsedSecrets[*authority]{}}
}

// set notes what a host asks for after it was built; out is nil if it was removed.
func (s *tlsServers) set(name model.HostName, out *hostOutput) {
	if out != nil && out.server != nil {
		s.wanted[name], s.changed = out.server, true
	} else if len(s.wanted) > 0 {
		s.changed = s.changed || s.wanted[name] != nil || s.wanted[wildcardAbove(name)] != nil
		delete(s.wanted, name)
	}
}

func wildcardAbove(name model.HostName) model.HostName {
	_, parent, _ := strings.Cut(string(name), ".")
	return model.HostName("*." + parent)
}

// limitServers decides which hosts get their server, and builds those again for which that has changed.
func (b *Builder) limitServers() {
	s := &b.servers
	s.authorities.forgetUnused(b.peerSecretUsers)
	if !s.changed {
		return
	}
	denied := s.overLimit()
	for name := range s.wanted {
		if denied[name] != s.denied[name] {
			b.inputs.dirtyHosts[name] = struct{}{}
		}
	}
	s.denied = denied
	b.buildHosts() // they ask for the same as before
	before := len(s.list.Servers)
	s.list, s.changed = b.listServers(), false
	if len(s.list.Servers) != before {
		for namespace := range b.wishes.hosts {
			b.wishes.changed[namespace] = struct{}{}
		}
	}
}

// overLimit hands out servers in rounds: the oldest of each namespace, then the second oldest, and so on. It returns the hosts
// that get none.
func (s *tlsServers) overLimit() map[model.HostName]bool {
	names := slices.SortedFunc(maps.Keys(s.wanted), func(x, y model.HostName) int {
		return cmp.Or(claim.CompareAge(s.wanted[x].by.Claim, s.wanted[y].by.Claim), cmp.Compare(x, y))
	})
	var rounds [maxServers][]model.HostName
	denied, hosts, ids := map[model.HostName]bool{}, map[string]int{}, map[string][]string{}
	for _, name := range names {
		namespace, id := s.wanted[name].by.Meta.Namespace, s.wanted[name].server.ID
		if len(ids[namespace]) < maxServers && !slices.Contains(ids[namespace], id) {
			ids[namespace] = append(ids[namespace], id)
		}
		if round := slices.Index(ids[namespace], id); round >= 0 && hosts[namespace] < maxServerHosts {
			hosts[namespace]++
			rounds[round] = append(rounds[round], name)
		} else {
			denied[name] = true
		}
	}
	given := map[string]bool{}
	for _, name := range slices.Concat(rounds[:]...) {
		if id := s.wanted[name].server.ID; given[id] || len(given) < maxServersOfAll {
			given[id] = true
		} else {
			denied[name] = true
		}
	}
	return denied
}

func (b *Builder) listServers() model.HostTLS {
	hosts, servers := map[model.HostName]model.TLSHost{}, map[string]*model.TLSServer{}
	wildcards := false
	for name, asked := range b.servers.wanted {
		if !b.servers.denied[name] {
			hosts[name] = model.TLSHost{Name: name, Server: asked.server.ID, Authority: asked.authority, Source: asked.by.source()}
			servers[asked.server.ID] = asked.server
			wildcards = wildcards || name.Wildcard()
		}
	}
	if wildcards { // a host of its own inherits nothing from a wildcard
		for name := range b.hosts {
			if above, covered := hosts[wildcardAbove(name)]; covered && hosts[name].Server == "" {
				hosts[name] = model.TLSHost{Name: name, Source: above.Source}
			}
		}
	}
	return model.HostTLS{
		Servers: slices.SortedFunc(maps.Values(servers), func(x, y *model.TLSServer) int { return cmp.Compare(x.ID, y.ID) }),
		Hosts:   slices.SortedFunc(maps.Values(hosts), func(x, y model.TLSHost) int { return cmp.Compare(x.Name, y.Name) }),
	}
}

// profilesBesideServers is how many profiles a namespace may have so that all stay within maxLocations. Namespaces that ask for the
// same profile share its cost.
func profilesBesideServers(wishes map[string]map[model.Profile]int, servers int) int {
	if servers == 0 {
		return maxProfiles
	}
	users := map[model.Profile]int64{}
	for _, profiles := range wishes {
		for p := range profiles {
			users[p]++
		}
	}
	const whole = 1 << 20 // the cost of one profile
	asked := make([]int64, 0, len(wishes))
	for _, profiles := range wishes {
		var cost int64
		for p := range profiles {
			cost += whole / users[p]
		}
		asked = append(asked, cost)
	}
	level := fairshare.Level(asked, whole*maxLocations/int64(1+servers))
	return int(min(maxProfiles, max(leastProfiles, level/whole)))
}
