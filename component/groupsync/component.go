// Package groupsync is the component that makes the hosts of a group act as one gateway. It connects four protocols to the daemon:
// group/replication shares rate limits and sessions, group/drift finds differences between the hosts, group/missingfiles
// finds the files that a new host lacks, and sync/telemetry adds up the traffic. See docs/design/group.md.
package groupsync

import (
	"context"
	"net/http"
	"slices"
	"time"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/component"
	"headgate/config"
	"headgate/gateway/model"
	"headgate/group/drift"
	"headgate/group/gossip"
	"headgate/group/missingfiles"
	"headgate/group/replication"
	"headgate/sync/telemetry/clients"
	"headgate/sync/telemetry/traffic"
)

// Hosts of other releases use the same topics, so the names must not change.
const (
	replicationTopic gossip.Topic = "records"
	driftTopic       gossip.Topic = "summary"
	trafficTopic     gossip.Topic = "traffic"
	clientsTopic     gossip.Topic = "clients"
	queuesTopic      gossip.Topic = "queues"
	reportsTopic     gossip.Topic = "report"
	filesTopic       gossip.Topic = "files"
)

// proxyTimeout keeps a hung proxy from blocking the pages that show queues.
const proxyTimeout = time.Second

// Statistics add up the figures of all hosts.
type Statistics struct {
	Traffic *traffic.Group
	Clients *clients.Group
	Queues  *traffic.Queues
	Reports *Reports
}

// Component returns the background tasks, message handlers and status of the four protocols. The component also runs on a single host,
// because a reload can add that host to a group.
func Component(h *component.Host) (component.Component, Statistics) {
	replicator := replication.New(replication.Config{
		Host:               h.Name,
		Channel:            h.Channel(replicationTopic),
		Proxy:              h.Proxy,
		InGroup:            h.InGroup,
		MayHaveGroupLimits: func() bool { return mayHaveGroupLimits(h) },
		Log:                h.Log.With("component", "replication"),
	})
	comparer := drift.New(drift.Config{
		Host:    h.Name,
		Channel: h.Channel(driftTopic),
		Facts:   func() drift.Facts { return facts(h) },
		Stamp:   func() any { return stampOf(h) },
	})
	files := missingfiles.New(missingfiles.Config{
		File:      h.Paths.ExpectedFiles,
		IsNew:     h.FirstStart && !h.IsTemporary && h.Config.InGroup(),
		Channel:   h.Channel(filesTopic),
		Installed: func() ([]string, bool) { return installedFiles(h) },
		Log:       h.Log.With("component", "group"),
	})
	groupTraffic := &traffic.Group{
		Meter: h.Traffic, Host: h.Name, Channel: h.Channel(trafficTopic),
		DownHosts: func(ctx context.Context) map[string]time.Time { return downHosts(ctx, h) },
	}
	statistics := Statistics{
		Traffic: groupTraffic,
		Clients: &clients.Group{Store: h.Clients, Host: h.Name, Channel: h.Channel(clientsTopic)},
		Reports: &Reports{channel: h.Channel(reportsTopic)},
		Queues: &traffic.Queues{
			Host: h.Name, Channel: h.Channel(queuesTopic),
			Local: func(ctx context.Context) []traffic.Queue { return localQueues(ctx, h) },
		},
	}
	return component.Component{
		Name:    "group",
		Tasks:   []component.Task{{Run: replicator.Run}, {Run: comparer.Run}, {Start: files.Start, Run: files.Run}},
		CatchUp: files.CatchUp,
		Status: func(s *admin.Status) {
			if h.InGroup() {
				s.Group.Compared, s.Group.Differences = comparer.Differences()
				s.Group.Replication = replicator.Statistics()
				// The order of these two calls matters. A new host waits for the list of files that the other hosts have. If Missing were called first,
				// and the list arrived between the calls, the status would wrongly say that the list is known and that no file is missing.
				s.Group.MissingFilesUnknown = files.AwaitsFileList()
				s.Group.MissingFiles = files.Missing()
			}
		},
		Topics: map[gossip.Topic]http.Handler{
			replicationTopic: replicator.Handler(),
			driftTopic:       comparer.Handler(),
			trafficTopic:     groupTraffic.Handler(),
			clientsTopic:     statistics.Clients.Handler(),
			queuesTopic:      statistics.Queues.Handler(),
			reportsTopic:     statistics.Reports.handler(),
			filesTopic:       files.Handler(),
		},
	}, statistics
}

// The proxy describes all upstreams in use, which is costly on a large site. So it is asked only if a Service has a queue.
func localQueues(ctx context.Context, h *component.Host) (queues []traffic.Queue) {
	built := h.LoopStatus().Result
	if built == nil || !slices.ContainsFunc(built.Model.Upstreams.Slice(), func(u *model.Upstream) bool { return u.Limits.Queue > 0 }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, proxyTimeout)
	defer cancel()
	overview, _ := h.Proxy.Overview(ctx) // A proxy that does not respond is reported elsewhere.
	for _, u := range overview.Upstreams {
		if u.Queued > 0 {
			queues = append(queues, traffic.Queue{Upstream: model.UpstreamID(u.Upstream), Queued: u.Queued})
		}
	}
	return queues
}

func mayHaveGroupLimits(h *component.Host) bool {
	if h.CurrentConfig().LimitScope == config.GroupScope {
		return true
	}
	// Any EdgePolicy may define such a limit.
	objects := h.LoopStatus().Objects
	return objects != nil && len(objects.EdgePolicies) > 0
}

func downHosts(ctx context.Context, h *component.Host) map[string]time.Time {
	if !h.InGroup() {
		return nil
	}
	status, _ := vipclient.FetchStatus(ctx, vipclient.PathsOf(h.Config)) // Without the VIP process, no host is known to be down.
	downSince := map[string]time.Time{}
	for _, member := range status.Members {
		if !member.Alive {
			downSince[string(member.Host)] = member.Since
		}
	}
	return downSince
}
