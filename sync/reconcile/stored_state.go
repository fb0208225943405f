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
	// Build the desired state from all objects that nginx has. A "pointer" is an object's name in nginx's shared memory, such as
	// "host/shop.test". An object without a correction becomes a stub with Keep set, which tells nginx to leave it unchanged.
	var objects []*luastate.Object
	for _, pointer := range slices.Sorted(maps.Keys(l.applied.Pointers)) {
		object, isCorrected := corrections[pointer]
		if !isCorrected {
			object = &luastate.Object{Key: pointer, Keep: true}
		}
		objects = append(objects, object)
	}
	state := luastate.NewState(objects...)
	// Compare it with what nginx has: the objects' names (Pointers) and their contents (Bodies).
	delta := plan.Changes(l.applied.Pointers, l.applied.Bodies, state)
	if delta.Empty() {
		return nil
	}
	err := l.push(ctx, state, delta)
	// push has saved the state in l.applied.State, as the base of the next incremental comparison. The stubs have no content, so that
	// comparison would be wrong. Clear the state, so that the first build compares all objects, both with nginx and with the state log.
	l.applied.State = luastate.State{}
	l.stateLogInSync = false
	return err
}
