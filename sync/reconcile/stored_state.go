package reconcile

import (
	"context"
	"errors"
	"maps"
	"slices"

	"headgate/gateway/luastate"
	"headgate/gateway/plan"
)

// correctStoredState replaces single objects of the last known good state, while no source is complete. All other objects stay.
func (l *Loop) correctStoredState(ctx context.Context) error {
	if l.cfg.Corrections == nil || l.result != nil {
		return nil
	}
	corrections := l.cfg.Corrections(ctx)
	if len(corrections) == 0 {
		return nil
	}
	if err := l.refreshApplied(ctx); err != nil {
		return err
	}
	if !l.applied.Known || len(l.applied.Pointers) == 0 {
		return errors.New("the stored endpoints cannot be corrected, because the proxy does not serve the state log")
	}
	var objects []*luastate.Object
	for _, pointer := range slices.Sorted(maps.Keys(l.applied.Pointers)) {
		object, isCorrected := corrections[pointer]
		if !isCorrected {
			object = &luastate.Object{Pointer: pointer, Keep: true}
		}
		objects = append(objects, object)
	}
	state := luastate.NewState(objects...)
	delta := plan.Changes(l.applied.Pointers, l.applied.Bodies, state)
	if delta.Empty() {
		return nil
	}
	err := l.push(ctx, state, delta)
	// The first build must compare all objects, because this state has not described them.
	l.applied.State = luastate.State{}
	l.logged = false
	return err
}
