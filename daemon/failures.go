package daemon

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"headgate/api/admin"
	"headgate/component"
	"headgate/gateway/failure"
	"headgate/internal/health"
	"headgate/internal/tick"
	"headgate/ops/symptoms"
	"headgate/sync/nginx/luapush"
	"headgate/sync/telemetry/traffic"
)

const (
	trafficEventInterval = 4 * time.Second
	maxIgnoredIngresses  = 5
)

// writeTrafficEvents tells the owners of routes why their requests fail, until ctx ends.
func (d *daemon) writeTrafficEvents(ctx context.Context) error {
	if d.source.reportTraffic == nil {
		return idle(ctx)
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(trafficEventInterval):
		}
		if loop := d.loop.Status(); loop.Result != nil && loop.Objects != nil {
			d.source.reportTraffic(ctx, symptoms.Events(&d.traffic, loop.Result, loop.Objects))
		}
	}
}

// withFailures returns a status for people to read. It adds the failed requests of the whole group, because a standby has no traffic of its
// own. The metrics use the plain status instead, so that a failing route raises its alert on only one host.
func (d *daemon) withFailures(ctx context.Context, status func(context.Context) admin.Status) admin.Status {
	var ofGroup *traffic.GroupTraffic
	var asking sync.WaitGroup
	if c := d.inForce.Load().config; c.InGroup() && !d.private {
		asking.Go(func() {
			group, _ := component.Find[*traffic.Group](d.components) // this component is never off
			ofGroup, _ = group.Traffic(ctx, maxFailingRoutes, "")    // it fails only for the name of an unknown host
		})
	}
	s := status(ctx)
	asking.Wait()
	if ofGroup != nil {
		s.FailedRequests = ofGroup.Failures
		for _, c := range symptoms.FailingRoutes(ofGroup.Failing, ofGroup.Failures, d.whyClosed) {
			if !slices.ContainsFunc(s.Conditions, func(own health.Condition) bool { return isSameFinding(own, c) }) {
				s.Conditions = append(s.Conditions, c)
			}
		}
	} else {
		own := d.traffic.Failures()
		s.FailedRequests = own[:min(len(own), maxFailingRoutes)]
	}
	s.IgnoredIngresses = d.ignoredIngresses()
	return s
}

func isSameFinding(a, b health.Condition) bool {
	return a.Code == b.Code && a.Subject == b.Subject && a.Remedy == b.Remedy
}

func (d *daemon) ignoredIngresses() (lines []string) {
	loop := d.loop.Status()
	if loop.Result == nil || loop.Objects == nil {
		return nil
	}
	all := symptoms.IgnoredIngresses(loop.Result, loop.Objects)
	for i, ignored := range all {
		if i == maxIgnoredIngresses {
			return append(lines, fmt.Sprintf("and %d more", len(all)-i))
		}
		lines = append(lines, fmt.Sprintf("Ingress %s/%s: %s", ignored.Object.Namespace, ignored.Object.Name, ignored.Why))
	}
	return lines
}

// endpointViews implements peers.Proxy. It adds the recent failures to the proxy's view of its endpoints.
type endpointViews struct {
	proxy *luapush.Client
	meter *traffic.Meter
}

func (d *daemon) endpointViews() endpointViews { return endpointViews{d.control, &d.traffic} }

func (v endpointViews) View(ctx context.Context, upstream string) (luapush.UpstreamPeers, error) {
	view, err := v.proxy.View(ctx, upstream)
	for i := range view.Peers {
		view.Peers[i].LastError = v.meter.LastError(view.Peers[i].Address)
	}
	return view, err
}

func (v endpointViews) Overview(ctx context.Context) (luapush.Overview, error) {
	overview, err := v.proxy.Overview(ctx)
	faults := slices.DeleteFunc(v.meter.Failures(), func(s failure.Summary) bool {
		return s.Failed == 0 || s.Class != failure.Fault || !failure.Describe(s.Reason).AboutBackend
	})
	faults = faults[:min(len(faults), maxRoutes)]
	for i, u := range overview.Upstreams {
		if at := slices.IndexFunc(faults, func(s failure.Summary) bool { return symptoms.LeadsTo(s, u.Upstream) }); at >= 0 {
			overview.Upstreams[i].FailureReason = faults[at].Reason
		}
	}
	return overview, err
}
