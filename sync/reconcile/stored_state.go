package reconcile

import (
	"context"
	"maps"
	"slices"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
)

// correctStoredState runs after a restart, while the cluster has not been read completely and nginx serves the state stored on disk (the
// state log). No full configuration can be built yet, but Config.Corrections may supply replacements for single objects, such as upstreams
// with updated endpoints.
func (l *Loop) correctStoredState(ctx context.Context) error {
	if l.cfg.Corrections == nil || l.lastBuild != nil { // After the first build, the stored state no longer matters.
		return nil
	}
	return l.pushCorrections(ctx, l.cfg.Corrections(ctx))
}

// refreshStoredEndpoints takes the endpoints from a build that waits for unread objects. provisional may be nil.
//
// Such a build closes the routes that need those objects, and would leave out their upstreams. So the Builder must first be told to keep
// them. A short wait is not worth that work.
func (l *Loop) refreshStoredEndpoints(ctx context.Context, provisional *compose.Result) error {
	if provisional == nil || !l.unread.isLong() {
		return nil
	}
	if l.unread.storedUpstreams == nil {
		hashByName, _ := l.cfg.StateLog.PointersAndSizes()
		stored, err := luastate.ReadUpstreams(hashByName, l.cfg.StateLog.Body)
		if err != nil {
			return err
		}
		l.unread.storedUpstreams = map[model.UpstreamID]luastate.StoredUpstream{}
		for _, u := range stored {
			l.unread.storedUpstreams[u.ID] = u
		}
		l.retry.scheduleAfter(time.Now(), 0)
	}
	l.cfg.Builder.KeepUpstreams(slices.Collect(maps.Keys(l.unread.storedUpstreams))) // in each pass, because Adapt may replace the Builder
	if l.cfg.Reachability != nil && l.cfg.Reachability.Waiting() {
		return nil
	}
	if l.cfg.RefreshStreams != nil {
		l.cfg.RefreshStreams(ctx, provisional)
	}
	corrections := map[string]*luastate.Object{}
	for _, stored := range l.unread.storedUpstreams {
		if object := stored.WithEndpointsFrom(provisional.Model); object != nil {
			corrections[object.Key] = object
		}
	}
	return l.pushCorrections(ctx, corrections)
}

func (l *Loop) pushCorrections(ctx context.Context, corrections map[string]*luastate.Object) error {
	if len(corrections) == 0 {
		return nil
	}
	if err := l.refreshApplied(ctx); err != nil {
		return err
	}
	u, err := l.proxy.planCorrections(corrections)
	if err != nil || u.delta.Empty() {
		return err
	}
	return l.push(ctx, u)
}
