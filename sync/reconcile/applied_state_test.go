package reconcile

import (
	"context"
	"errors"
	"maps"
	"testing"

	"github.com/google/go-cmp/cmp"

	"headgate/gateway/luastate"
)

// TestMoment checks that Loop.Moment returns the state that the fake nginx really has, and that the result is a copy.
// "a b" lists the Ingresses to serve. Pointers maps the name of each object in nginx to its hash.
func TestMoment(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		w.serve("a b")
		m, err := w.loop.Moment(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if d := cmp.Diff(w.nginx.dict.pointers, m.Applied.Pointers); d != "" {
			t.Errorf("pointers (-proxy +returned):\n%s", d)
		}
		if !m.Applied.Known || m.Applied.Revision != 1 || m.Applied.Config.Text != nil || m.Applied.Config.Generation == "" {
			t.Errorf("applied %+v", m.Applied)
		}
		told := map[string]string{}
		for _, o := range m.State.Objects() {
			told[o.Pointer] = luastate.Hash(o.Body)
		}
		if d := cmp.Diff(m.Applied.Pointers, told); d != "" {
			t.Errorf("objects (-pointers +bodies):\n%s", d)
		}
		// Emptying the copy must not affect the loop: adding an Ingress still takes just one push.
		maps.DeleteFunc(m.Applied.Pointers, func(string, string) bool { return true })
		w.follow("a b c", "push")
	})
}

func TestMomentOfALoopThatDoesNotRun(t *testing.T) {
	afterItsEnd(t, func(ctx context.Context, w *world) {
		if _, err := w.loop.Moment(ctx); !errors.Is(err, ErrBusy) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%v", err)
		}
	})
}
