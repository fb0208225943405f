package plan

import (
	"slices"
	"time"

	"headgate/gateway/filter/inspection"
	"headgate/gateway/model"
)

const (
	// Turn is the longest wait of new settings whose namespace has used its share of reloads. All waiting settings share one
	// reload.
	Turn = 10 * time.Minute
	// reloadWindow is how long a reload counts against the namespaces that caused it.
	reloadWindow = time.Hour
)

// Pace rate-limits the reloads that new settings of Ingresses cause. Each reload leaves a generation of old workers that lives as
// long as its connections, such as WebSockets. The number of generations is limited, and beyond the limit the oldest connections
// are cut. Within an hour, a namespace may cause as many lasting generations as there are free places, so alone it gets half.
// Further reloads wait for a Turn. Without long connections nothing waits. The zero value is ready.
type Pace struct{ caused []caused }

type caused struct {
	at time.Time
	by []string // namespaces
}

// Wait returns how long a reload for these namespaces must wait, given the number of draining generations and their limit. 0 means
// now.
func (p *Pace) Wait(asking []string, draining, most int, now time.Time) time.Duration {
	p.caused = slices.DeleteFunc(p.caused, func(c caused) bool { return now.Sub(c.at) >= reloadWindow })
	for _, namespace := range asking {
		if min(p.count(namespace), draining) < most-draining {
			return 0
		}
	}
	if len(p.caused) == 0 {
		return 0
	}
	return max(0, p.caused[len(p.caused)-1].at.Add(Turn).Sub(now))
}

func (p *Pace) count(namespace string) int {
	n := 0
	for _, c := range p.caused {
		if slices.Contains(c.by, namespace) {
			n++
		}
	}
	return n
}

// Note counts a reload for the namespaces that asked for it.
func (p *Pace) Note(asking []string, now time.Time) {
	if len(asking) > 0 {
		p.caused = append(p.caused, caused{now, asking})
	}
}

// Asking lists the namespaces whose routes need a profile that the proxy lacks, sorted.
func Asking(m *model.Model, lacks func(model.Profile) bool) []string {
	var asking []string
	eachLacking(m, lacks, func(_, _ int, r *model.Route) { asking = append(asking, r.Source.Namespace) })
	slices.Sort(asking)
	return slices.Compact(asking)
}

// Waiting is a route whose settings wait for a reload.
type Waiting struct {
	Source model.Source
	Host   model.HostKey
	// Served is set if it is served with its previous settings. Otherwise it answers 503.
	Served bool
}

const waits = "its new settings wait for a reload of nginx"

// Postpone returns a copy of m that needs no profile that the proxy lacks. A route that asks for one keeps its previous profile,
// and is otherwise as in m. It answers 503 if it had no profile, or if the previous one cannot run its access control.
func Postpone(m, before *model.Model, lacks func(model.Profile) bool) (*model.Model, []Waiting) {
	next := *m
	next.Hosts = slices.Clone(m.Hosts)
	next.Profiles = slices.DeleteFunc(slices.Clone(m.Profiles), lacks)
	var waiting []Waiting
	eachLacking(m, lacks, func(host, route int, r *model.Route) {
		h := next.Hosts[host]
		if h == m.Hosts[host] {
			changed := *h
			changed.Routes = slices.Clone(h.Routes)
			h = &changed
			next.Hosts[host] = h
		}
		previous := previousRoute(before, h.Key(), r)
		changed := *r
		served := previous != nil && !lacks(previous.Profile) && (previous.Profile.Steps || model.AllOptional(r.Filters))
		if _, inspected := model.FilterOf[inspection.Filter](r.Filters); served && inspected {
			served = previous.Profile.Firewall == r.Profile.Firewall
		}
		if served && r.Profile.BodyFilter { // the filter may keep something in the body from the client
			served = previous.Profile.BodyFilter
		}
		if served && (previous.Profile.Supervised || r.Profile.Supervised) { // the filter and its profile need one another
			served = previous.Profile.Supervised == r.Profile.Supervised && previous.Profile.Protocol == r.Profile.Protocol
		}
		if served && previous.Profile.Protocol != r.Profile.Protocol && previous.Source.Service != r.Source.Service {
			namespace, _ := previous.Source.ServiceName()
			served = namespace == r.Source.Namespace // nobody checks the grant for a backend that is no longer named
		}
		if served {
			changed.Profile = previous.Profile
			changed.PeerHost = previous.PeerHost
			if previous.Profile.Protocol != r.Profile.Protocol {
				changed.Backends = previous.Backends // the port goes with the protocol
			}
		} else {
			changed.Profile = m.Settings.DefaultProfile
			changed.PeerHost = ""
			changed.Backends = nil
			changed.Unavailable = waits
		}
		if !changed.Profile.Steps {
			changed.Filters = nil
		}
		h.Routes[route] = &changed
		waiting = append(waiting, Waiting{Source: r.Source, Host: h.Key(), Served: served})
	})
	return &next, waiting
}

// previousRoute returns the route of the previous model for the same path of the same Ingress, or nil if that was not served.
func previousRoute(before *model.Model, host model.HostKey, r *model.Route) *model.Route {
	if before == nil {
		return nil
	}
	for _, h := range before.Hosts {
		if h.Key() != host {
			continue
		}
		for _, old := range h.Routes {
			s := &old.Source
			if old.Match.Equal(r.Match) && old.Variant.Number == r.Variant.Number &&
				s.Kind == r.Source.Kind && s.Namespace == r.Source.Namespace && s.Name == r.Source.Name && old.Unavailable == "" {
				return old
			}
		}
	}
	return nil
}

func eachLacking(m *model.Model, lacks func(model.Profile) bool, visit func(host, route int, r *model.Route)) {
	last := m.Settings.DefaultProfile // neighbours mostly have the same
	missing := false
	for i, h := range m.Hosts {
		for k, r := range h.Routes {
			if r.Profile != last {
				last, missing = r.Profile, lacks(r.Profile)
			}
			if missing {
				visit(i, k, r)
			}
		}
	}
}
