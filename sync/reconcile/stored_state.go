package reconcile

import (
	"context"
	"errors"
	"maps"
	"slices"

	"headgate/gateway/luastate"
	"headgate/gateway/plan"
)

// correctStoredState runs after a restart, while the cluster has not been read completely and nginx serves the state stored on disk (the
// state log). No full configuration can be built yet, but Config.Corrections may supply replacements for single objects, such as
// upstreams with updated endpoints. correctStoredState sends these to nginx, and leaves all other objects as they are.
func (l *Loop) correctStoredState(ctx context.Context) error {
	if l.cfg.Corrections == nil || l.lastBuild != nil { // After the first build, the stored state no longer matters.
		return nil
	}
	corrections := l.cfg.Corrections(ctx)
	if len(corrections) == 0 {
		return nil
	}
	// Read nginx's actual state into l.applied. Known is true if its objects could be listed.
	if err := l.refreshApplied(ctx); err != nil {
		return err
	}
	if !l.applied.Known || len(l.applied.Pointers) == 0 {
		return errors.New("the stored endpoints cannot be corrected, because the proxy does not serve the state log")
	}
	// A "pointer" is an object's name in nginx's shared memory, such as "host/shop.test". Keep marks an object as unchanged.
	var objects []*luastate.Object
	for _, pointer := range slices.Sorted(maps.Keys(l.applied.Pointers)) {
		object, isCorrected := corrections[pointer]
		if !isCorrected {
			object = &luastate.Object{Key: pointer, Keep: true}
		}
		objects = append(objects, object)
	}
	state := luastate.NewState(objects...)
	delta := plan.Changes(l.applied.Pointers, l.applied.Bodies, state)
	if delta.Empty() {
		return nil
	}
	err := l.push(ctx, state, delta)
	// This state has no data for the kept objects, so it cannot be the base of an incremental comparison. Make the first build compare
	// all objects.
	l.applied.State = luastate.State{}
	l.stateLogInSync = false
	return err
}
