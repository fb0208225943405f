package reconcile

import (
	"context"
	"errors"
	"maps"
	"testing"

	"github.com/google/go-cmp/cmp"

	"headgate/gateway/luastate"
)

// TestMoment checks that Loop.CurrentState returns the state that the fake nginx really has, and that the result is a copy.
// "a b" lists the Ingresses to serve. Pointers maps the name of each object in nginx to its hash.
func TestMoment(t *testing.T) {
	runScenario(t, func(t *testing.T, env *loopTestEnv) {
		env.startAndServe("a b")
		state, err := env.loop.CurrentState(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if d := cmp.Diff(env.nginx.dict.pointers, state.Applied.Pointers); d != "" {
			t.Errorf("pointers (-proxy +returned):\n%s", d)
		}
		if !state.Applied.Known || state.Applied.Revision != 1 {
			t.Errorf("want a known state at revision 1, got %+v", state.Applied)
		}
		if conf := state.Applied.Config; conf.Generation == "" || conf.Text != nil {
			t.Errorf("want the ID of nginx.conf without its text, got %+v", conf)
		}
		desiredHashes := map[string]string{}
		for _, o := range state.State.Objects() {
			desiredHashes[o.Pointer] = luastate.Hash(o.Body)
		}
		if d := cmp.Diff(state.Applied.Pointers, desiredHashes); d != "" {
			t.Errorf("objects (-pointers +bodies):\n%s", d)
		}
		// Emptying the copy must not affect the loop: adding an Ingress still takes just one push.
		maps.DeleteFunc(state.Applied.Pointers, func(string, string) bool { return true })
		env.updateAndExpect("a b c", "push")
	})
}

func TestMomentOfALoopThatDoesNotRun(t *testing.T) {
	withStoppedLoop(t, func(ctx context.Context, env *loopTestEnv) {
		if _, err := env.loop.CurrentState(ctx); !errors.Is(err, ErrBusy) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("want ErrBusy and the context's timeout, got %v", err)
		}
	})
}
