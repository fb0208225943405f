package plan

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
)

func newObject(pointer, hash, body string) *luastate.Object {
	return &luastate.Object{Key: pointer, Hash: hash, Body: []byte(body)}
}

func baseConfig() nginxconf.Config {
	return nginxconf.Config{
		Generation: "g1", Globals: "globals",
		Profiles:  map[string]string{"p1": "h1", "p2": "h2"},
		Listeners: []string{"http 0.0.0.0:80"},
	}
}

func addProfile(c *nginxconf.Config, p model.Profile) {
	c.Profiles[p.Name()] = "hash of " + p.Name()
	c.ProfileList = append(c.ProfileList, p)
}

// baseApplied is the state of a running nginx that exactly matches baseDesired.
func baseApplied() Applied {
	return Applied{
		Config:   baseConfig(),
		Pointers: map[string]string{"host/a": "hash-a", "upstream/u": "hash-u"},
		Bodies:   map[string]int{"hash-a": 1, "hash-u": 1},
		Known:    true,
		Revision: 7, LuaBuild: "lua1", Schema: luastate.Schema, BootID: "boot", StateBytes: 1 << 20,
	}
}

func baseDesired() Desired {
	return Desired{
		Config: baseConfig(), LuaBuild: "lua1", StateBytes: 1 << 20,
		State: luastate.NewState(newObject("host/a", "hash-a", "a"), newObject("upstream/u", "hash-u", "u")),
	}
}

func putObject(d *Desired, o *luastate.Object) {
	objects := slices.DeleteFunc(d.State.Objects(), func(old *luastate.Object) bool { return old.Key == o.Key })
	objects = append(objects, o)
	slices.SortFunc(objects, func(a, b *luastate.Object) int { return strings.Compare(a.Key, b.Key) })
	d.State = luastate.NewState(objects...)
}

// A profile that is not needed any more simply stays in nginx.conf, so removing it needs no reload.
func TestReloadReasons(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*Applied, *Desired)
		want   []Reason
	}{
		"nothing changed": {func(*Applied, *Desired) {}, nil},
		"first start":     {func(a *Applied, _ *Desired) { *a = Applied{} }, []Reason{FirstStart}},
		"nginx runs an unknown configuration": {
			func(a *Applied, _ *Desired) { a.Config = nginxconf.Config{} }, []Reason{FirstStart}},
		"new profile": {
			func(_ *Applied, d *Desired) {
				d.Config.Generation = "g2"
				d.Config.Profiles["p3"] = "h3"
			}, []Reason{NewProfile}},
		"profile changed": {
			func(_ *Applied, d *Desired) { d.Config.Profiles["p2"] = "h2'" }, []Reason{NewProfile}},
		"new identity": {
			func(_ *Applied, d *Desired) { addProfile(&d.Config, model.Profile{Identity: "a"}) }, []Reason{NewIdentity}},
		"new profile of a known identity": {
			func(a *Applied, d *Desired) {
				addProfile(&a.Config, model.Profile{Identity: "a"})
				addProfile(&d.Config, model.Profile{Identity: "a"})
				addProfile(&d.Config, model.Profile{Identity: "a", Buffering: true})
			}, []Reason{NewProfile}},
		"a profile and an identity": {
			func(_ *Applied, d *Desired) {
				addProfile(&d.Config, model.Profile{Identity: "a"})
				addProfile(&d.Config, model.Profile{Buffering: true})
			}, []Reason{NewProfile, NewIdentity}},
		"identity no longer used": {
			func(a *Applied, _ *Desired) { addProfile(&a.Config, model.Profile{Identity: "a"}) }, nil},
		// Limited is set while any Service has a concurrency limit. The first limit needs a reload. It has no reason of its own, and is counted
		// under NewProfile.
		"first limit added":  {func(_ *Applied, d *Desired) { d.Config.Limited = true }, []Reason{NewProfile}},
		"last limit removed": {func(a *Applied, _ *Desired) { a.Config.Limited = true }, nil},
		// Like a profile, an unused log phase stays.
		"log phase added":     {func(_ *Applied, d *Desired) { d.Config.LogPhase = true }, []Reason{LogPhase}},
		"log phase unchanged": {func(a *Applied, d *Desired) { a.Config.LogPhase, d.Config.LogPhase = true, true }, nil},
		"log phase removed":   {func(a *Applied, _ *Desired) { a.Config.LogPhase = true }, nil},
		"profile no longer used": {
			func(_ *Applied, d *Desired) {
				d.Config.Generation = "g2"
				delete(d.Config.Profiles, "p2")
			}, nil},
		"listener added": {
			func(_ *Applied, d *Desired) { d.Config.Listeners = append(d.Config.Listeners, "https 0.0.0.0:443") },
			[]Reason{Listener}},
		"listener removed": {func(_ *Applied, d *Desired) { d.Config.Listeners = nil }, []Reason{Listener}},
		"global setting": {
			func(_ *Applied, d *Desired) { d.Config.Globals = "other" }, []Reason{GlobalSetting}},
		"Lua upgraded":       {func(_ *Applied, d *Desired) { d.LuaBuild = "lua2" }, []Reason{LuaVersion}},
		"other schema":       {func(a *Applied, _ *Desired) { a.Schema = luastate.Schema + 1 }, []Reason{LuaVersion}},
		"more memory wanted": {func(_ *Applied, d *Desired) { d.StateBytes *= 2 }, []Reason{Resize}},
		"less memory wanted": {func(_ *Applied, d *Desired) { d.StateBytes /= 2 }, nil},
		"several": {
			func(_ *Applied, d *Desired) {
				d.Config.Profiles["p3"] = "h3"
				d.Config.Globals = "other"
				d.LuaBuild = "lua2"
			}, []Reason{LuaVersion, NewProfile, GlobalSetting}},
	} {
		t.Run(name, func(t *testing.T) {
			a, d := baseApplied(), baseDesired()
			tc.change(&a, &d)
			p := Diff(a, d)
			if diff := cmp.Diff(tc.want, p.Reload); diff != "" {
				t.Error(diff)
			}
			for _, r := range p.Reload {
				if !slices.Contains(Reasons(), r) {
					t.Errorf("%s is not in Reasons", r)
				}
			}
		})
	}
}

// Upstreams must be set before the hosts that reference them, and deleted after those hosts.
func TestDelta(t *testing.T) {
	for name, tc := range map[string]struct {
		change   func(*Applied, *Desired)
		want     Delta
		wantPush bool
	}{
		"nothing changed": {func(*Applied, *Desired) {}, Delta{}, false},
		"uncertain dict contents force a push": {
			func(a *Applied, _ *Desired) { a.Known = false }, Delta{}, true},
		"an upstream changed": {
			func(_ *Applied, d *Desired) { putObject(d, newObject("upstream/u", "hash-v", "v")) },
			Delta{AddBodies: []Body{{"hash-v", []byte("v")}}, SetPointers: []Pointer{{"upstream/u", "hash-v"}}, DeleteBodies: []string{"hash-u"}},
			true},
		"an empty dict gets upstreams before hosts": {
			func(a *Applied, _ *Desired) { a.Pointers, a.Bodies = nil, nil },
			Delta{AddBodies: []Body{{"hash-a", []byte("a")}, {"hash-u", []byte("u")}},
				SetPointers: []Pointer{{"upstream/u", "hash-u"}, {"host/a", "hash-a"}}}, true},
		"a plugin's task is listed only after its settings and upstreams": {
			func(_ *Applied, d *Desired) {
				for _, key := range []string{"setting/plugin-tasks", "setting/plugin-use-1", "upstream/v"} {
					putObject(d, newObject(key, "hash-u", "u"))
				}
			},
			Delta{SetPointers: []Pointer{{"setting/plugin-use-1", "hash-u"}, {"upstream/v", "hash-u"}, {"setting/plugin-tasks", "hash-u"}}}, true},
		"hosts are deleted before upstreams": {
			func(_ *Applied, d *Desired) { d.State = luastate.State{} },
			Delta{DeletePointers: []string{"host/a", "upstream/u"}, DeleteBodies: []string{"hash-a", "hash-u"}}, true},
		"a shared body is sent once and stays while a pointer references it": {
			func(_ *Applied, d *Desired) {
				d.State = luastate.NewState(newObject("host/b", "hash-a", "a"), newObject("host/c", "hash-n", "n"),
					newObject("host/d", "hash-n", "n"), newObject("upstream/u", "hash-u", "u"))
			},
			Delta{
				AddBodies: []Body{{"hash-n", []byte("n")}}, SetPointers: []Pointer{{"host/b", "hash-a"}, {"host/c", "hash-n"}, {"host/d", "hash-n"}},
				DeletePointers: []string{"host/a"},
			}, true},
		"a body left by an aborted push is dropped": {
			func(a *Applied, _ *Desired) { a.Bodies["orphan"] = 0 }, Delta{DeleteBodies: []string{"orphan"}}, true},
		"a pointer without its body": {
			func(a *Applied, _ *Desired) { delete(a.Bodies, "hash-a") }, Delta{AddBodies: []Body{{"hash-a", []byte("a")}}}, true},
		"Keep with an existing value": {
			func(a *Applied, d *Desired) {
				a.Pointers["cert/c"] = "hash-c"
				a.Bodies["hash-c"] = 5
				putObject(d, &luastate.Object{Key: "cert/c", Keep: true})
			}, Delta{}, false},
		"Keep without an existing value": {
			func(_ *Applied, d *Desired) {
				putObject(d, &luastate.Object{Key: "cert/c", Keep: true})
			}, Delta{}, false},
		"an oversized body does not replace the existing one": {
			func(_ *Applied, d *Desired) {
				putObject(d, newObject("host/a", "hash-huge", strings.Repeat("x", luastate.MaxValueBytes+1)))
			}, Delta{TooLarge: []string{"host/a"}}, false},
		"an oversized body is not added": {
			func(_ *Applied, d *Desired) {
				putObject(d, newObject("upstream/w", "hash-huge", strings.Repeat("x", luastate.MaxValueBytes+1)))
			}, Delta{TooLarge: []string{"upstream/w"}}, false},
	} {
		t.Run(name, func(t *testing.T) {
			a, d := baseApplied(), baseDesired()
			tc.change(&a, &d)
			p := Diff(a, d)
			if diff := cmp.Diff(tc.want, p.Delta); diff != "" {
				t.Error(diff)
			}
			if p.Push != tc.wantPush {
				t.Errorf("Push is %v, want %v", p.Push, tc.wantPush)
			}
			if len(p.Reload) > 0 && !tc.wantPush {
				t.Errorf("the plan reloads for %v", p.Reload)
			}
		})
	}
}

// A push must add bodies (B), set pointers (P), commit the revision (R), delete pointers (D) and drop bodies (X), in that order.
func TestRecordOrder(t *testing.T) {
	d := Delta{
		AddBodies: []Body{{"h", []byte("data")}}, SetPointers: []Pointer{{"upstream/u", "h"}, {"host/a", "h"}},
		DeletePointers: []string{"host/b"}, DeleteBodies: []string{"old"},
	}
	var got []string
	for _, r := range d.Records(42) {
		got = append(got, fmt.Sprintf("%c %s %s", r.Op, r.Key, r.Value))
	}
	// Each record is "OPERATION KEY VALUE". The revision has no key, and the deletions have no value.
	want := []string{"B h data", "P upstream/u h", "P host/a h", "R  42", "D host/b ", "X old "}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

// The dict starts at 1 MiB, and doubles until the old and the new bodies fit together. After nginx has refused a push for lack of memory
// (DictWasFull), the dict doubles once more, unless it is already far larger than needed.
func TestStateBytes(t *testing.T) {
	largeState := func(n int) luastate.State {
		var objects []*luastate.Object
		for i := range n {
			objects = append(objects, newObject(fmt.Sprintf("host/%02d", i), fmt.Sprintf("%032d", i), strings.Repeat("x", 1<<16)))
		}
		return luastate.NewState(objects...)
	}
	for name, c := range map[string]struct {
		change     func(*Applied, *Desired)
		want       int64
		wantResize bool
	}{
		"fits": {func(*Applied, *Desired) {}, 1 << 20, false},
		// 30 hosts take 1.9 MiB. With a quarter added for fragmentation, they need more than 2 MiB.
		"grows by doubling": {func(_ *Applied, d *Desired) { d.State = largeState(30) }, 4 << 20, true},
		"the first start needs no resize": {
			func(a *Applied, d *Desired) {
				*a = Applied{}
				d.State = largeState(30)
			}, 4 << 20, false},
		"never shrinks": {func(a *Applied, _ *Desired) { a.StateBytes = 8 << 20 }, 8 << 20, false},
		"an old body must fit until it is dropped": {func(a *Applied, _ *Desired) { a.Bodies["old"] = 1 << 20 }, 2 << 20, true},
		// By the estimate, 10 hosts fit into 1 MiB. But nginx has refused them, so the dict doubles anyway.
		"push refused by a nearly full dict": {
			func(a *Applied, d *Desired) {
				a.DictWasFull = true
				d.State = largeState(10)
			}, 2 << 20, true},
		// A larger dict would not help here, because this one is already far larger than the state needs.
		"push refused by a nearly empty dict": {func(a *Applied, _ *Desired) { a.DictWasFull = true }, 1 << 20, false},
	} {
		t.Run(name, func(t *testing.T) {
			a, d := baseApplied(), baseDesired()
			c.change(&a, &d)
			p := Diff(a, d)
			if p.StateBytes != c.want {
				t.Errorf("%d bytes, want %d", p.StateBytes, c.want)
			}
			if got := slices.Contains(p.Reload, Resize); got != c.wantResize {
				t.Errorf("resize %v, want %v", got, c.wantResize)
			}
		})
	}
}

// Two bodies of 900,000 bytes, plus the allowance for fragmentation, need more than 2 MiB.
func TestDictSizeFor(t *testing.T) {
	pointers := map[string]string{"host/a": "1", "host/b": "2"}
	for name, tc := range map[string]struct {
		bodies         map[string]int
		minBytes, want int64
	}{
		"as configured": {map[string]int{"1": 100, "2": 100}, 1 << 20, 1 << 20},
		"needs more":    {map[string]int{"1": 900_000, "2": 900_000}, 1 << 20, 4 << 20},
		"no bodies":     {nil, 0, luastate.SlabPageBytes},
	} {
		if got := DictSizeFor(pointers, tc.bodies, tc.minBytes); got != tc.want {
			t.Errorf("%s: %d, want %d", name, got, tc.want)
		}
	}
}

// For any sequence of states, applying the deltas must give exactly the desired dict. No pointer may lack its body at any step, and a
// second diff must be empty.
//
// There are two ways to compute a delta, which must agree. The full diff, Changes, compares the whole state with the dict. The incremental
// diff, Applied.changes, examines only the objects that differ from the previous state.
func TestPropertyDeltaLeadsToState(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		pointers, bodies := map[string]string{}, map[string]int{} // the simulated dict: hashes by pointer, and body lengths by hash
		var previousState luastate.State
		for range rapid.IntRange(1, 8).Draw(t, "pushes") {
			anyName := rapid.SampledFrom([]string{"cert/a", "host/", "host/a", "host/b", "setting/s", "sni/a", "upstream/a", "upstream/b"})
			names := rapid.SliceOfNDistinct(anyName, 0, 8, rapid.ID[string]).Draw(t, "names")
			slices.Sort(names)
			var objects []*luastate.Object
			for _, name := range names {
				if rapid.IntRange(0, 9).Draw(t, "keep") == 0 {
					objects = append(objects, &luastate.Object{Key: name, Keep: true})
					continue
				}
				body := rapid.SampledFrom([]string{"1", "2", "3", "4"}).Draw(t, "body")
				objects = append(objects, newObject(name, "hash-"+body, body))
			}
			state := luastate.NewState(objects...)
			pointersBefore := map[string]string{}
			maps.Copy(pointersBefore, pointers)
			delta := Changes(pointers, bodies, state)
			incremental := Applied{Pointers: pointers, Bodies: bodies, Known: true, State: previousState}.changes(state)
			if diff := cmp.Diff(delta, incremental); diff != "" {
				t.Fatalf("the two diffs differ (-full +incremental):\n%s", diff)
			}
			previousState = state

			// Apply the delta step by step, in the order of a real push.
			checkNoDanglingPointer := func(step string) {
				for name, hash := range pointers {
					if _, ok := bodies[hash]; !ok {
						t.Fatalf("after %s: %s has no body", step, name)
					}
				}
			}
			Delta{AddBodies: delta.AddBodies}.Apply(pointers, bodies)
			checkNoDanglingPointer("bodies")
			for _, p := range delta.SetPointers {
				Delta{SetPointers: []Pointer{p}}.Apply(pointers, bodies)
				checkNoDanglingPointer(p.Name)
			}
			Delta{DeletePointers: delta.DeletePointers}.Apply(pointers, bodies)
			checkNoDanglingPointer("deletes")
			Delta{DeleteBodies: delta.DeleteBodies}.Apply(pointers, bodies)
			checkNoDanglingPointer("drops")

			want := map[string]string{}
			for _, o := range state.Objects() {
				if !o.Keep {
					want[o.Key] = o.Hash
				} else if hash, ok := pointersBefore[o.Key]; ok {
					want[o.Key] = hash
				}
			}
			if diff := cmp.Diff(want, pointers); diff != "" {
				t.Fatal(diff)
			}
			used := map[string]bool{}
			for _, hash := range pointers {
				used[hash] = true
			}
			if len(used) != len(bodies) {
				t.Fatalf("%d bodies for %d hashes in use", len(bodies), len(used))
			}
			if again := Changes(pointers, bodies, state); !again.Empty() {
				t.Fatalf("not done: %+v", again)
			}
		}
	})
}

// BenchmarkDiff measures a full diff in which one of 40,000 upstreams has changed.
func BenchmarkDiff(b *testing.B) {
	a, d := baseApplied(), baseDesired()
	a.Pointers, a.Bodies = map[string]string{}, map[string]int{}
	var objects []*luastate.Object
	for i := range 40_000 {
		o := newObject(fmt.Sprintf("upstream/%06d", i), fmt.Sprintf("%032x", i), "body")
		a.Pointers[o.Key] = o.Hash
		a.Bodies[o.Hash] = len(o.Body)
		objects = append(objects, o)
	}
	objects[7].Hash = "other"
	d.State = luastate.NewState(objects...)
	for b.Loop() {
		Diff(a, d)
	}
}
