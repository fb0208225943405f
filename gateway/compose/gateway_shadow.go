package compose

import (
	"fmt"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// maxShadowed is how many matches of one host have their routes told.
const maxShadowed = 16

// warnOfIngresses tells the routes whose host name an Ingress has on the same port, as it happens during a migration.
func (b *Builder) warnOfIngresses(touched []model.HostName) {
	out := &b.gateways
	if out.model == nil && out.warned == nil {
		return
	}
	for _, name := range touched {
		plain, _ := name.Split()
		b.notes.set("shadowed", string(plain), b.shadowed(plain))
	}
	if out.warned == out.model {
		return
	}
	out.warned = out.model
	for name := range b.inputs.byHost {
		if !name.Scoped() {
			b.notes.set("shadowed", string(name), b.shadowed(name))
		}
	}
}

func (b *Builder) shadowed(name model.HostName) []problem.Problem {
	ingresses := b.inputs.byHost[name]
	if len(ingresses) == 0 || b.gateways.model == nil {
		return nil
	}
	var problems []problem.Problem
	for _, port := range b.gateways.model.Ports {
		if !port.Shared {
			continue
		}
		host := b.ruleHosts[name.On(listenerFor(port, name))]
		for i := 0; host != nil && i < min(len(host.order), maxShadowed); i++ {
			problems = append(problems, host.order[i].part.version.Warning("spec.hostnames", problem.HostConflict, fmt.Sprintf(
				"%s serves %s on port %d of the edge hosts, and goes first; remove the host there, or give the Gateway an address of its own",
				ingresses[0].served.Key(), name, port.Address.Port())))
		}
	}
	return problems
}

// listenerFor returns the most specific listener that covers a name, or "".
func listenerFor(port *model.Port, name model.HostName) model.ListenerID {
	for rest, more := string(name), true; more; name = model.HostName("*." + rest) {
		if id := port.Listeners[name]; id != "" {
			return id
		}
		_, rest, more = strings.Cut(rest, ".")
	}
	return port.Listeners[model.AnyHost]
}
