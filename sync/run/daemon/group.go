package daemon

import (
	"context"
	"encoding/json"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"

	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/sync/api/admin"
	"headgate/sync/api/vipclient"
	"headgate/sync/config"
	"headgate/sync/gossip"
	"headgate/sync/group/agreement"
	"headgate/sync/group/replication"
	"headgate/sync/telemetry/traffic"
)

// others are the components that talk to the daemons of the other hosts.
type others struct {
	replicator *replication.Replicator
	comparer   *agreement.Comparer
	traffic    *traffic.Group
}

// channel has no members while this host is in no group, which a reload may change.
type channel struct {
	vipclient.Group
	open func() bool
}

func (c channel) Members(ctx context.Context) ([]string, error) {
	if !c.open() {
		return nil, nil
	}
	return c.Group.Members(ctx)
}

func (d *daemon) inGroup() bool { return !d.private && d.inForce.Load().config.InGroup() }

func (d *daemon) buildOthers() {
	about := func(topic gossip.Topic) channel {
		return channel{vipclient.Group{Paths: vipclient.PathsOf(d.config), Topic: topic}, d.inGroup}
	}
	host := d.hostName()
	d.others = others{
		replicator: replication.New(replication.Config{
			Host: host, Channel: about(gossip.Records), Proxy: d.control, InGroup: d.inGroup, MayCount: d.mayCount, Log: d.log.With("component", "replication"),
		}),
		comparer: agreement.New(agreement.Config{Host: host, Channel: about(gossip.Summary), Facts: d.facts, Stamp: d.factsStamp}),
		traffic:  &traffic.Group{Meter: &d.traffic, Host: host, Channel: about(gossip.Traffic)},
	}
}

func (d *daemon) mayCount() bool {
	objects := d.loop.Status().Objects
	return d.inForce.Load().config.LimitScope == config.GroupScope || objects != nil && len(objects.EdgePolicies) > 0
}

func (d *daemon) groupStatus() (g admin.Group) {
	if d.inGroup() {
		g.Compared, g.Differences = d.others.comparer.Differences()
		g.Replication = d.others.replicator.Statistics()
	}
	return g
}

// factsStamp changes with each sync run, and so with each applied manifest.
func (d *daemon) factsStamp() any {
	type stamp struct {
		inForce *inForce
		passes  uint64
		result  *compose.Result
	}
	s := d.loop.Status()
	return stamp{d.inForce.Load(), s.Passes, s.Result}
}

func (d *daemon) facts() agreement.Facts {
	s := d.loop.Status()
	return agreement.Facts{Version: d.base.Version, Items: map[agreement.Part]agreement.Items{
		agreement.Configuration: maps.All(d.inForce.Load().config.Common()),
		agreement.Manifests:     maps.All(d.overlay.Digests()),
		agreement.State:         servedItems(s.Pushed, s.Result),
	}}
}

// servedItems lists what all hosts serve alike. It has the endpoints of an upstream instead of its peers, which depend on the health checks and
// on the ways of one host. The result is nil before the first build.
func servedItems(pushed luastate.State, r *compose.Result) iter.Seq2[string, string] {
	return func(yield func(name, value string) bool) {
		if r == nil || !pushedItems(pushed, r.Providers, yield) {
			return
		}
		var text []byte
		for _, b := range r.Backends {
			text = text[:0]
			for _, e := range b.Endpoints {
				text = strconv.AppendBool(e.Address.AppendTo(text), e.Draining)
			}
			if !yield("endpoints of "+string(b.Upstream), string(text)) {
				return
			}
		}
		for _, s := range r.Model.Streams {
			text, _ = json.Marshal(s) // it has nothing that cannot be encoded
			if !yield(strings.TrimSpace(s.Kind+" "+s.Namespace+"/"+s.Name+" at "+s.Address.String()+"/"+string(s.Transport)+" "+string(s.ServerName)), string(text)) {
				return
			}
		}
	}
}

// pushedItems has one item for all values that routes share, because their names may be hashes of secrets. Each host fetches the keys of
// providers at its own time, and the ports and the global settings follow from its configuration.
func pushedItems(pushed luastate.State, providers []*model.Shared, yield func(name, value string) bool) bool {
	var shared strings.Builder
	for _, o := range pushed.Objects() {
		kind, name, _ := strings.Cut(o.Pointer, "/")
		switch {
		case kind == "upstream":
		case kind != "setting":
			if !yield(strings.TrimSpace(kind+" "+name), o.Hash) {
				return false
			}
		case name != "global" && !strings.HasPrefix(name, "port") && !slices.ContainsFunc(providers, func(p *model.Shared) bool { return p.Name == name }):
			shared.WriteString(o.Hash)
		}
	}
	return yield("keys, lists or listeners that routes share", shared.String())
}
