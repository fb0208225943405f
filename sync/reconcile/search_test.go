package reconcile

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"headgate/gateway/filter/basicauth"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/plan"
	"headgate/sync/nginx/nginxproc"
)

// These tests cover the background search for profiles that `nginx -t` rejects. A profile is a route's set of settings in nginx.conf.
// The tests list Ingresses by name, and then the expected events: "reload", or "push" for an update without a reload.
// "a*2" is the Ingress "a" with the endpoint 10.0.0.2.
//
// objectJSON returns the fake nginx's version of an object such as "host/b", or "".
func (w *world) body(pointer string) string {
	w.nginx.mu.Lock()
	defer w.nginx.mu.Unlock()
	return w.nginx.dict.bodies[w.nginx.dict.pointers[pointer]]
}

// prepareSearch serves the Ingresses a and b, and arranges for the next build to start a search. In that build, b has a faulty profile
// and a different Service. If c is added, it has a valid new profile. Each nginx -t takes one second.
func searching(w *world) (refused string) {
	w.builder.upstreams = map[string]string{"a": "one", "b": "two"}
	w.serve("a*1 b*1")
	bad := special(model.Body16M, false)
	refused = nginxconf.ProfileName(bad)
	w.change(func(n *fakeNginx) { n.slow, n.refuse = time.Second, map[string]string{"@" + refused: "invalid size"} })
	w.builder.profiles = map[string]model.Profile{"b": bad, "c": special("", true)}
	w.builder.upstreams = map[string]string{"a": "one", "b": "other", "c": "one"}
	return refused
}

// During a search, endpoint changes are pushed immediately. A host that needs a new profile keeps its old version and its old upstream.
func TestPushesGoOnWhileProfilesAreSearched(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		bad := searching(w)
		before := w.body("host/b")
		w.follow("a*2 b*1", "push")
		for n := 3; n < 6; n++ {
			w.source.set(fmt.Sprint("a*", n), "b*1", fmt.Sprint("c*", n))
			w.settle()
			w.want("a b", "push")
			if got := w.body("upstream/ns/one/80"); !strings.Contains(got, fmt.Sprintf("10.0.0.%d:80", n)) {
				t.Errorf("peers of a: %s", got)
			}
			w.healthy()
		}
		if got := w.body("host/b"); got != before || !strings.Contains(w.body("upstream/ns/two/80"), "10.0.0.1:80") {
			t.Errorf("b is %s, was %s; its peers: %s", got, before, w.body("upstream/ns/two/80"))
		}
		if len(w.builder.refusals()) != 0 {
			t.Errorf("rejected before the end: %v", w.builder.refusals())
		}
		w.wait(10 * time.Second)
		// The search has rejected b's profile. c's profile was added later and is valid, so nginx is reloaded for it.
		w.want("a b c", "reload", "push")
		if d := cmp.Diff(map[string]string{bad: "invalid size"}, w.builder.refusals()); d != "" {
			t.Error(d)
		}
		if err := w.loop.Status().LastReload.Err; err != nil {
			t.Errorf("the last reload: %v", err)
		}
		if w.body("upstream/ns/two/80") != "" || w.body("host/b") == before {
			t.Error("the former version of b is still there")
		}
		w.healthy()
	})
}

// New access control must take effect immediately, even on a host whose profile is still being tested.
// Each map key is text that must then appear in the host's JSON.
func TestGuardsDoNotWaitForASearch(t *testing.T) {
	for want, guard := range map[string]func(*model.Host){
		`"unavailable"`: func(h *model.Host) { h.Routes[0].Filters = []model.Filter{basicauth.Filter{}} },
		"office":        func(h *model.Host) { h.Routes[0].Clients = "office" },
		"/admin": func(h *model.Host) {
			h.Routes = append(h.Routes, &model.Route{Match: model.Match{Path: model.PathMatch{Type: model.PathExact, Value: "/admin"}}, Unavailable: "no Secret"})
		},
	} {
		scenario(t, func(t *testing.T, w *world) {
			bad := searching(w)
			w.builder.edit = func(h *model.Host) {
				if h.Name == "b" {
					guard(h)
				}
			}
			for _, hosts := range []string{"a*2 b*1", "a*3 b*1"} {
				w.follow(hosts, "push")
				if got := w.body("host/b"); !strings.Contains(got, want) || strings.Contains(got, bad) {
					t.Errorf("b is %s, want %s and a profile that nginx has", got, want)
				}
			}
		})
	}
}

// Twenty faulty profiles appear at once. The search must find all of them, without delaying the new Ingress b.
func TestManyProfilesAreRefused(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		w.serve("a")
		refuse, names := map[string]string{}, []string{"a"}
		for i := range 20 {
			id := fakeIdentity("tls-" + strings.Repeat("4", i))
			refuse[`/`+string(id.ID)+`.pem"`] = "no cipher match"
			names = append(names, "tls-"+strings.Repeat("4", i))
		}
		w.change(func(n *fakeNginx) { n.slow, n.refuse = time.Second, refuse })
		w.source.set(names...)
		w.settle()
		w.want("a")
		w.follow("a b", "push")
		names = append(names, "b")
		w.source.set(names...)
		w.wait(time.Minute)
		slices.Sort(names)
		w.want(strings.Join(names, " "), "push")
		if len(w.builder.refusals()) != 20 {
			t.Errorf("rejected %v", w.builder.refusals())
		}
		w.healthy()
	})
}

// A reload for a global setting happens immediately, and leaves out the untested profiles.
func TestReloadsGoOnWhileProfilesAreSearched(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		searching(w)
		w.follow("a*2 b*1", "push")
		w.builder.settings.WorkerConnections++
		w.follow("a*3 b*1", "reload", "push")
		w.healthy()
		if got := w.loop.Status().LastReload.Reasons; !slices.Equal(got, []plan.Reason{plan.GlobalSetting}) {
			t.Errorf("reasons %v", got)
		}
		w.wait(10 * time.Second)
		w.want("a b", "push")
		w.healthy()
	})
}

// An upgraded daemon has forgotten the rejected profile and searches again. It must load its new Lua code and push changes meanwhile.
func TestLuaUpgradeWithARefusedProfile(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		bad := searching(w)
		w.follow("a*2 b*1", "push")
		w.wait(10 * time.Second)
		w.want("a b", "push")
		w.stop()

		profiles, upstreams := w.builder.profiles, w.builder.upstreams
		w.daemon("next")
		w.builder.profiles, w.builder.upstreams = profiles, upstreams
		w.cfg.Layout.LuaDir, w.cfg.Layout.LuaBuild = "/run/h/lua/build2", "build2"
		w.start()
		w.follow("a*3 b*1", "reload", "push")
		if len(w.builder.refusals()) != 0 || w.nginx.luaBuild != "build2" {
			t.Errorf("build %s, rejected %v", w.nginx.luaBuild, w.builder.refusals())
		}
		w.wait(10 * time.Second)
		if _, ok := w.builder.refusals()[bad]; !ok {
			t.Errorf("rejected %v", w.builder.refusals())
		}
		w.healthy()
	})
}

// A search must survive a restart of nginx, and must be cancelled when the daemon stops.
func TestProxyDiesWhileProfilesAreSearched(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		bad := searching(w)
		w.follow("a*2 b*1", "push")
		w.nginx.kill()
		w.follow("a*3 b*1", "push")
		w.wait(10 * time.Second)
		w.want("a b", "push")
		if _, ok := w.builder.refusals()[bad]; !ok {
			t.Errorf("rejected %v", w.builder.refusals())
		}
		w.builder.profiles["b"] = special(model.Body256M, false)
		w.change(func(n *fakeNginx) { n.refuse["256m"] = "invalid size" })
		w.follow("a*4 b*1", "push")
		w.stop() // a second search is running; its goroutine must not leak
	})
}

// If two profiles fail only in combination, neither is rejected. The loop reports the error, and backs off before testing again.
func TestNoProfileIsAtFault(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		w.serve("a big-16m")
		w.change(func(n *fakeNginx) {
			n.pair = []string{"@" + nginxconf.ProfileName(special(model.Body16M, false)), "@" + nginxconf.ProfileName(special("", true))}
		})
		w.source.set("a", "big-16m", "buffered")
		w.wait(500 * time.Millisecond)
		var refused *nginxproc.ConfError
		if s := w.loop.Status(); !errors.As(s.Err, &refused) || s.Ready || len(w.builder.refusals()) != 0 {
			t.Errorf("status %+v, rejected %v", s, w.builder.refusals())
		}
		tests := w.nginx.tests
		w.wait(400 * time.Millisecond)
		if w.nginx.tests != tests {
			t.Errorf("%d more runs of nginx -t", w.nginx.tests-tests)
		}
		w.change(func(n *fakeNginx) { n.pair = nil })
		w.wait(10 * time.Second)
		w.healthy()
	})
}

// New faulty profiles arrive faster than the searches finish. The valid profile of the Ingress "good" must still get loaded.
func TestBadProfilesKeepComing(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		const n = 40
		w.builder.profiles = map[string]model.Profile{"good": special(model.Body256M, false)}
		refuse := map[string]string{}
		for i := range n {
			bad := model.Profile{BufferSize: uint16(8 + i)}
			w.builder.profiles[fmt.Sprintf("n%02d", i)] = bad
			refuse["@"+nginxconf.ProfileName(bad)] = "invalid size"
		}
		w.serve("a")
		w.change(func(n *fakeNginx) { n.slow, n.refuse = time.Second, refuse })
		names := []string{"a", "good"}
		for i := range n {
			names = append(names, fmt.Sprintf("n%02d", i))
			w.source.set(names...)
			w.wait(500 * time.Millisecond)
			if served := strings.Contains(w.hosts(), "good"); i > n/2 && !served {
				t.Fatalf("after %d: the proxy serves %q", i, w.hosts())
			}
		}
		w.wait(2 * time.Minute)
		if len(w.builder.refusals()) != n || !strings.HasPrefix(w.hosts(), "a good n00 n01") {
			t.Errorf("%d rejected, the proxy serves %q", len(w.builder.refusals()), w.hosts())
		}
		w.healthy()
	})
}
