package explain

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// The reasons for which the listeners of Gateways refuse a request.
const (
	ConnectionClosed Reason = "ConnectionClosed" // the client gets no answer
	Misdirected      Reason = "Misdirected"      // the host belongs to another listener than the server name of TLS
)

// to sets the address that the client connects to.
func (p *parsed) to(address string) error {
	a, err := netip.ParseAddr(cmp.Or(address, p.name))
	switch a = a.Unmap(); {
	case address != "" && (err != nil || a.Zone() != ""):
		return wrong("address %q: write an IP address", address)
	case p.nobody || a.Is4() == p.client.Is4():
		p.local = a
	case address != "":
		return wrong("client %s cannot connect to %s: write addresses of one family", p.client, a)
	}
	return nil
}

// covering lists the host names of Gateway API that cover a name, the most specific first.
func covering(name string) []model.HostName {
	name = strings.TrimSuffix(strings.ToLower(name), ".")
	all := []model.HostName{model.HostName(name)}
	for _, parent, found := strings.Cut(name, "."); found; _, parent, found = strings.Cut(parent, ".") {
		all = append(all, model.HostName("*."+parent))
	}
	return append(all, model.AnyHost)
}

func (e *explainer) gateways() *model.Gateways {
	if e.Result == nil || e.Result.Model.Gateways == nil {
		return &model.Gateways{}
	}
	return e.Result.Model.Gateways
}

// entrance is a port of Gateways at which the request might arrive.
type entrance struct {
	*model.Port
	listener *model.PortListener // that the name of the URL leads to, or nil
	stream   *model.Stream       // of a TLSRoute
	// distance is small if a route names the host exactly, and largest if no listener covers it.
	distance int
}

func (e *explainer) entranceAt(port *model.Port, names []model.HostName) entrance {
	m, found := e.Result.Model, entrance{Port: port, distance: len(names) + 1}
	named := slices.IndexFunc(names, func(n model.HostName) bool { return port.Listeners[n] != "" })
	if named < 0 {
		return found
	}
	id := port.Listeners[names[named]]
	at, _ := slices.BinarySearchFunc(m.Gateways.Listeners, id, func(l *model.PortListener, id model.ListenerID) int { return cmp.Compare(l.ID, id) })
	found.listener, found.distance = m.Gateways.Listeners[at], len(names)
	for i, name := range names {
		if at := slices.IndexFunc(m.Streams, func(s *model.Stream) bool { return s.Listener == id && slices.Contains(s.ServerNames, name) }); at >= 0 {
			found.stream = m.Streams[at]
		}
		if found.stream != nil || hostNamed(m.Hosts, string(name.On(id))) != nil {
			found.distance = i
			break
		}
	}
	return found
}

// entrances are sorted by how likely the request is meant for them.
func (e *explainer) entrances(names []model.HostName) []entrance {
	p, g := e.asked, e.gateways()
	wanted := netip.AddrPortFrom(p.local, cmp.Or(p.port, defaultPort(p.scheme)))
	var all []entrance
	for _, port := range g.Ports {
		switch a := port.Address; {
		case port.Scheme != p.scheme || a.Port() != wanted.Port() || !p.nobody && a.Addr().Is4() != p.client.Is4():
		case a == wanted:
			return []entrance{e.entranceAt(port, names)}
		case !p.local.IsValid() || a == model.AllAddresses(wanted) && !slices.Contains(g.Addresses, p.local):
			all = append(all, e.entranceAt(port, names))
		}
	}
	slices.SortStableFunc(all, func(a, b entrance) int { return a.distance - b.distance })
	return all
}

// enter finds where the request comes in. Names are not resolved: without an address it is where the host is served. What happens
// there is left to the proxy.
func (e *explainer) enter() (l model.Listener, ok bool) {
	l, ok = e.asked.listener(e.Listeners)
	names := covering(e.asked.name)
	all := e.entrances(names)
	if len(all) == 0 {
		return l, ok && !slices.Contains(e.gateways().Addresses, e.asked.local)
	}
	ingress := func(name model.HostName) bool { return hostNamed(e.Result.Model.Hosts, string(name)) != nil }
	best := all[0]
	ofIngress := slices.ContainsFunc(names[:min(2, len(names)-1)], ingress) || best.distance >= len(names)-1 && ingress(model.AnyHost)
	if !ok || e.asked.local.IsValid() || best.listener != nil && !ofIngress {
		l, ok = model.Listener{Address: best.Address, Scheme: best.Scheme}, true
		if !best.Shared || !ofIngress {
			e.entered, all = best, all[1:]
		}
		if e.asked.nobody {
			e.asked.client = nobody(l.Address.Addr())
			e.Request.Client = e.asked.client.String()
		}
	}
	for _, other := range all[:min(len(all), mostListed)] {
		switch {
		case other.distance >= len(names) || other.listener == e.entered.listener:
		case other.Shared && ofIngress:
			e.hint("listener %s has routes for this host, but on %s an Ingress goes first", other.listener.ID, other.Address)
		default:
			e.hint("listener %s on %s serves this host, too; --address says where the client connects to", other.listener.ID, other.Address)
		}
	}
	return l, ok
}

// handedOver explains a connection that goes to the stream process, and reports whether it is one.
func (e *explainer) handedOver(ctx context.Context, l model.Listener) bool {
	switch in := e.entered; {
	case in.Port == nil:
		return e.passedThrough(l)
	case in.listener == nil || !in.listener.Stream:
		return false
	case in.stream == nil:
		e.Outcome, e.Reason = Failure, ConnectionClosed
		e.Why = fmt.Sprintf("no TLSRoute of listener %s serves the name %q", in.listener.ID, e.asked.name)
		e.portProblems(e.aboutListener)
	default:
		e.Outcome = Failure
		e.followStream(ctx, in.stream)
	}
	return true
}

func (e *explainer) aboutListener(p problem.Problem) bool {
	l := e.entered.listener
	return l != nil && l.Source == model.Source{Kind: p.Object.Kind, Namespace: p.Object.Namespace, Name: p.Object.Name}
}

// refusedByListener says why a request got no further than the listeners of its port.
func (e *explainer) refusedByListener() {
	r := e.seen.Router
	e.Reason, e.Why = HostNotFound, cmp.Or(r.Refusal, fmt.Sprintf("no route that is attached to listener %s serves host %q", r.Listener, r.Name))
	if r.Closed {
		e.Status, e.Reason, e.Why = 0, ConnectionClosed, "the connection is closed: "+r.Refusal
	} else if e.Status == http.StatusMisdirectedRequest {
		e.Reason = Misdirected
	}
}
