package daemon

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"headgate/api/admin"
	"headgate/gateway/compose"
	"headgate/gateway/failure"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/internal/health"
	"headgate/internal/tick"
	"headgate/ops/backends"
	"headgate/ops/symptoms"
	"headgate/sync/nginx/luapush"
	"headgate/sync/telemetry/traffic"
)

const (
	trafficEventInterval = 4 * time.Second
	maxIgnoredObjects    = 5
	maxUnservedLines     = 10
)

func (rp *reporter) writeTrafficEvents(ctx context.Context) error {
	if rp.inputs.source.reportTraffic == nil { // Events cannot be written, for example because the objects come from files.
		return blockUntilDone(ctx)
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(trafficEventInterval):
		}
		loopStatus := rp.syncer.loop.Status()
		if loopStatus.Result != nil && loopStatus.Objects != nil {
			rp.inputs.source.reportTraffic(ctx, symptoms.Events(&rp.telemetry.traffic, loopStatus.Result, loopStatus.Objects))
			queryCtx, cancel := context.WithTimeout(ctx, trafficEventInterval)
			failingPods := symptoms.FailingPodEvents(queryCtx, rp.telemetry.plane.control, loopStatus.Result, loopStatus.Objects)
			cancel()
			if rp.symptoms.hasWidespreadRetries() {
				symptoms.DoubtFailingPods(failingPods)
			}
			rp.inputs.source.reportTraffic(ctx, failingPods)
			rp.inputs.source.reportTraffic(ctx, rp.unserved(loopStatus.Result, loopStatus.Objects).Events(time.Now()))
		}
	}
}

// withFailures calls localStatus, and adds the failed requests of all gateway hosts in the group, for display.
func (rp *reporter) withFailures(ctx context.Context, localStatus func(context.Context) admin.Status) admin.Status {
	var groupTraffic *traffic.GroupTraffic
	var fetching sync.WaitGroup
	if c := rp.env.active.Load().config; c.InGroup() && !rp.env.isTemporary {
		fetching.Go(func() { groupTraffic = rp.components.statistics.Traffic.Traffic(ctx, maxFailingRoutes) })
	}
	s := localStatus(ctx)
	fetching.Wait()
	s = rp.withShownConditions(s, groupTraffic)
	s.IgnoredIngresses = rp.ignoredIngresses()
	s.Unserved = rp.unservedLines()
	return s
}

// withShownConditions adds the failed requests, and the conditions that only the status and the overview show. wholeGroup is nil on a
// single host, whose RouteFailing is not derived again, so that it stays in step with the metrics.
func (rp *reporter) withShownConditions(s admin.Status, wholeGroup *traffic.GroupTraffic) admin.Status {
	if wholeGroup != nil {
		s.FailedRequests = wholeGroup.Failures
		s.Conditions = symptoms.ShownConditions(s.Conditions, wholeGroup.Traffic, rp.whyClosed)
		return s
	}
	local := traffic.Traffic{Failures: rp.telemetry.traffic.Failures(), Unanswered: rp.telemetry.traffic.Unanswered()}
	s.FailedRequests = local.Failures[:min(len(local.Failures), maxFailingRoutes)]
	s.Conditions = symptoms.WithUnansweredRoutes(s.Conditions, local, rp.whyClosed)
	return s
}

func (rp *reporter) hostReport(ctx context.Context) health.HostReport {
	conditions := rp.status(ctx).AllConditions()
	report := health.HostReport{State: conditions.State()}
	if len(conditions) > 0 {
		report.Reason = admin.OneLine(conditions[0].Message)
	}
	return report
}

func (rp *reporter) ignoredIngresses() (lines []string) {
	loopStatus := rp.syncer.loop.Status()
	if loopStatus.Result == nil || loopStatus.Objects == nil {
		return nil
	}
	all := symptoms.IgnoredIngresses(loopStatus.Result, loopStatus.Objects)
	for i, ignored := range all {
		if i == maxIgnoredObjects {
			return append(lines, fmt.Sprintf("and %d more", len(all)-i))
		}
		lines = append(lines, fmt.Sprintf("Ingress %s/%s: %s", ignored.Object.Namespace, ignored.Object.Name, ignored.Why))
	}
	return lines
}

func (rp *reporter) unserved(built *compose.Result, objects *snapshot.Snapshot) symptoms.Unserved {
	unclaimed := map[snapshot.Key]string{}
	for _, service := range rp.unclaimedServices() {
		unclaimed[snapshot.Key{Namespace: service.Namespace, Name: service.Name}] = service.Reason
	}
	return symptoms.Unserved{Built: built, Objects: objects, Unclaimed: unclaimed, Probes: rp.inputs.reachability.ServiceVerdicts}
}

func (rp *reporter) unservedLines() []string {
	loopStatus := rp.syncer.loop.Status()
	if loopStatus.Result == nil || loopStatus.Objects == nil {
		return nil
	}
	lines := rp.unserved(loopStatus.Result, loopStatus.Objects).Lines(&rp.telemetry.traffic)
	if more := len(lines) - maxUnservedLines; more > 0 {
		return append(lines[:maxUnservedLines], fmt.Sprintf("and %d more: headgate services", more))
	}
	return lines
}

type endpointViews struct {
	proxy *luapush.Client
	meter *traffic.Meter
}

func (tm *telemetry) endpointViews() endpointViews {
	return endpointViews{proxy: tm.plane.control, meter: &tm.traffic}
}

func (v endpointViews) View(ctx context.Context, upstream string) (luapush.UpstreamPeers, error) {
	view, err := v.proxy.View(ctx, upstream)
	samples := v.meter.Samples(model.UpstreamID(upstream))
	for i := range view.Peers {
		peer := &view.Peers[i]
		peer.LastError = v.meter.LastError(peer.Address)
		peer.LatencyMs = samples[peer.Address].LatencyMs()
	}
	backends.AddShares(view.Peers, samples)
	return view, err
}

func (v endpointViews) Overview(ctx context.Context) (luapush.Overview, error) {
	overview, err := v.proxy.Overview(ctx)
	troubles := slices.DeleteFunc(symptoms.Troubles(v.meter.Failures(), v.meter.Unanswered()), func(t symptoms.Trouble) bool {
		return !failure.Describe(t.Reason).AboutBackend
	})
	troubles = troubles[:min(len(troubles), maxRoutes)] // The loop below searches this list once per upstream, so keep it short.
	answering := v.meter.AnsweringUpstreams()
	for i, u := range overview.Upstreams {
		overview.Upstreams[i].IsAnswering = answering[model.UpstreamID(u.Upstream)]
		affectsUpstream := func(t symptoms.Trouble) bool { return symptoms.RouteUsesUpstream(t.Summary, u.Upstream) }
		if at := slices.IndexFunc(troubles, affectsUpstream); at >= 0 {
			overview.Upstreams[i].FailureReason = troubles[at].Reason
		}
	}
	return overview, err
}
