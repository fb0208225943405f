// Package publish reports the state of the group's hosts to the writer of the statuses, if each has an address of its own: which of them
// should get clients (publish.hosts), and which ports of Services they cannot serve (loadBalancer.onHosts). It runs on every host, so that
// a new holder of the Lease already knows.
package publish

import (
	"context"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"headgate/api/vipclient"
	"headgate/component"
	"headgate/gateway/compose"
	"headgate/group"
	"headgate/group/gossip"
	"headgate/internal/health"
	"headgate/internal/statefile"
	"headgate/internal/tick"
	"headgate/sync/status/kubestatus"
	"headgate/vip/fitness"
)

const (
	interval = time.Second
	// callTimeout limits a call to the VIP process or to another host.
	callTimeout = 2 * time.Second
)

type publisher struct {
	host     *component.Host
	setHosts func(kubestatus.Hosts)
	saver    statefile.Saver

	warnings   atomic.Pointer[health.List]
	takenPorts atomic.Pointer[map[string][]compose.Port] // of the other hosts
}

// Component returns the feature for the daemon. setHosts is nil if no status is written.
func Component(h *component.Host, setHosts func(kubestatus.Hosts)) component.Component {
	c := component.Component{Name: "publish"}
	if h.IsTemporary || setHosts == nil {
		return c
	}
	p := &publisher{host: h, setHosts: setHosts}
	p.saver.OnFailure = func(err error) { h.Log.Warn("the names of the hosts cannot be stored", "err", err) }
	p.warnings.Store(new(health.List))
	p.takenPorts.Store(new(map[string][]compose.Port))
	c.Tasks = []component.Task{{Run: p.followHosts}, {Run: p.fetchTakenPorts}, {Run: p.saver.Run}}
	c.Conditions = func() health.List { return *p.warnings.Load() }
	c.Topics = map[gossip.Topic]http.Handler{portsTopic: group.Handler(p.respondWithTakenPorts)}
	return c
}

func (p *publisher) followHosts(ctx context.Context) error {
	path := p.host.Paths.HostNames
	stored, err := statefile.Load(path, statefile.JSON[[]string])
	if err != nil {
		p.host.Log.Warn("the names of earlier hosts cannot be read: an address stays until its host has been heard", "err", err)
	}
	t := tracker{self: p.host.Name, knownNames: stored, log: p.host.Log.With("component", "publish")}
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(interval):
		}
		entries := p.host.CurrentConfig().Publish.HostAddresses()
		var members fitness.Group
		if len(entries) > 0 {
			members = p.readGroup(ctx)
		}
		addresses, warnings := t.observe(time.Now(), entries, members)
		p.warnings.Store(&warnings)
		p.setHosts(kubestatus.Hosts{Addresses: addresses, TakenPorts: *p.takenPorts.Load()})
		if names := t.knownNames; !slices.Equal(names, stored) {
			stored = names
			p.saver.Request(func() error { return statefile.Save(path, names, 0o640) })
		}
	}
}

// readGroup returns nil if the state of the hosts is unknown.
func (p *publisher) readGroup(ctx context.Context) fitness.Group {
	if !p.host.InGroup() {
		return fitness.Group{{Name: p.host.Name, Heard: true, Serves: true}}
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	status, err := vipclient.FetchStatus(ctx, vipclient.PathsOf(p.host.Config))
	if err != nil || status.RoutesOnly || status.Stopping {
		return nil
	}
	return fitness.GroupOf(status.Status)
}
