package publish

import (
	"context"

	"headgate/gateway/compose"
	"headgate/group"
	"headgate/group/gossip"
	"headgate/internal/tick"
)

// portsTopic asks a host for the ports of Services that another program holds there. The request is empty.
const portsTopic gossip.Topic = "taken-ports"

// maxTakenPorts keeps a response within the size of a message.
const maxTakenPorts = 256

func (p *publisher) servicesOnHosts() []compose.ServiceOnHosts {
	if result := p.host.LoopStatus().Result; result != nil {
		return result.ServicesOnHosts
	}
	return nil
}

func (p *publisher) respondWithTakenPorts(context.Context, group.Message[struct{}]) (response group.Message[[]compose.Port]) {
	if p.host.LoopStatus().Result == nil {
		response.Error = "the daemon has not completed its first sync"
	}
	for _, service := range p.servicesOnHosts() {
		response.Head = append(response.Head, service.Taken...)
	}
	response.Head = response.Head[:min(len(response.Head), maxTakenPorts)]
	return response
}

func (p *publisher) fetchTakenPorts(ctx context.Context) error {
	channel := p.host.Channel(portsTopic)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(2 * interval):
		}
		if len(p.servicesOnHosts()) == 0 {
			continue
		}
		callCtx, cancel := context.WithTimeout(ctx, callTimeout)
		if members, err := channel.Members(callCtx); err == nil {
			p.takenPorts.Store(new(askForTakenPorts(callCtx, channel, members, *p.takenPorts.Load())))
		}
		cancel()
	}
}

// A member that does not respond keeps its previous ports.
func askForTakenPorts(
	ctx context.Context, channel group.Channel, members []string, previous map[string][]compose.Port,
) map[string][]compose.Port {
	taken := map[string][]compose.Port{}
	for _, member := range members {
		taken[member] = previous[member]
		if response, err := group.SendMessage[[]compose.Port](ctx, channel, member, group.Message[struct{}]{}); err == nil {
			taken[member] = response.Head
		}
	}
	return taken
}
