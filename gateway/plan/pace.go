package plan

import (
	"slices"
	"time"

	"headgate/gateway/model"
)

const (
	// Turn is how long new settings wait at most when their namespace has had its share of reloads: those that wait go together.
	Turn = 10 * time.Minute
	// remembered is how long a reload counts for those who caused it.
	remembered = time.Hour
)

// Pace shares out the reloads that new settings of Ingresses cause. Each leaves a load of the configuration behind whose workers last as long as
// their connections, such as WebSockets, and there is a bound on those loads: beyond it the oldest connections end. The reloads that a
// namespace caused within an hour may have left as many of them as there are places free: alone it gets half. Further ones wait for
// their turn. Where no connection lasts, nothing waits. The zero value is ready.
type Pace struct{ caused []caused }

type caused struct {
	at time.Time
	by []string // namespaces
}

// Wait is how long a reload waits that these namespaces ask for, while draining loads have connections, of the most that may; 0: it is due.
func (p *Pace) Wait(asking []string, draining, most int, now time.Time) time.Duration {
	p.caused = slices.DeleteFunc(p.caused, func(c caused) bool { return now.Sub(c.at) >= remembered })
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
	Host   model.HostName
	// Served reports that it is served with its previous settings; else it answers 503.
	Served bool
}

const waits = "its new settings wait for a reload of nginx"

// Postpone gives a model that does without the profiles that the proxy lacks. A route that asks for one keeps the profile that it had
// before, and everything else of it is as m has it. One that had none answers 503, and so does one whose previous profile cannot run
// its access control. m is not changed.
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
		previous := previousRoute(before, h.Name, r)
		changed := *r
		served := previous != nil && !lacks(previous.Profile) && (previous.Profile.Steps || model.AllOptional(r.Steps))
		if _, inspected := model.StepOf[model.Inspection](r.Steps); served && inspected {
			served = previous.Profile.Firewall == r.Profile.Firewall
		}
		if served && (previous.Profile.Supervised || r.Profile.Supervised) { // the step and its profile need one another
			served = previous.Profile.Supervised == r.Profile.Supervised && previous.Profile.Protocol == r.Profile.Protocol
		}
		if served && previous.Profile.Protocol != r.Profile.Protocol && previous.Source.Service != r.Source.Service {
			namespace, _ := previous.Source.ServiceName()
			served = namespace == r.Source.Namespace // nobody checks the grant for a backend that is no longer named
		}
		if served {
			changed.Profile, changed.PeerHost = previous.Profile, previous.PeerHost
			if previous.Profile.Protocol != r.Profile.Protocol {
				changed.Backends = previous.Backends // the port goes with the protocol
			}
		} else {
			changed.Profile, changed.PeerHost, changed.Backends = m.Settings.DefaultProfile, "", nil
			changed.Unavailable = waits
		}
		if !changed.Profile.Steps {
			changed.Steps = nil
		}
		h.Routes[route] = &changed
		waiting = append(waiting, Waiting{Source: r.Source, Host: h.Name, Served: served})
	})
	return &next, waiting
}

// previousRoute is what the model before had for the same path of the same Ingress; nil where that was not served.
func previousRoute(before *model.Model, host model.HostName, r *model.Route) *model.Route {
	if before == nil {
		return nil
	}
	for _, h := range before.Hosts {
		if h.Name != host {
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
