package longrequests_test

import (
	"crypto/rand"
	"net/http"
	"strings"
	"sync"
	"testing"

	"headgate/test/kit/backend"
	"headgate/test/kit/product"
)

const sessionHeader = "Mcp-Session-Id"

// startNamingPod starts a pod that names a session at /initialize, and returns 404 for one that it does not know. At /echo, it repeats
// the request's header without a check.
func (s *site) startNamingPod(name string) *pod {
	var sessions sync.Map
	return &pod{Backend: (&backend.Backend{Name: name, Handler: func(w http.ResponseWriter, r *http.Request) {
		id := r.Header.Get(sessionHeader)
		w.Header().Set("Pod", name)
		w.Header().Set("Received", id)
		switch r.URL.Path {
		case "/initialize":
			id = rand.Text() + "~" + strings.Repeat("x", 100)
			sessions.Store(id, true)
			w.Header().Set(sessionHeader, id)
		case "/echo":
			if id != "" {
				w.Header().Set(sessionHeader, id)
			}
		default:
			if _, isKnown := sessions.Load(id); !isKnown {
				w.WriteHeader(http.StatusNotFound)
			}
		}
	}}).Start(s.t)}
}

func TestAPodNamesItsOwnSessions(t *testing.T) {
	t.Parallel()
	s := newSite(t, shared.Get(t))
	s.ruleFields = "sessionPersistence: {type: Header, header: {name: " + sessionHeader + "}}"
	pods := []*pod{s.startNamingPod("a"), s.startNamingPod("b"), s.startNamingPod("c")}
	s.apply("", pods...)
	send := func(path, session string) http.Header {
		t.Helper()
		return s.expect(http.StatusOK, s.routeURL()+path, sessionHeader+": "+session).Header
	}
	sessionByPod := map[string]string{}
	product.Until(t, "each pod has a session", func() bool {
		first := s.get(s.routeURL() + "/initialize").Header
		session := first.Get(sessionHeader)
		sessionByPod[first.Get("Pod")] = session
		for range 4 {
			send("/", session)
		}
		if echoed := send("/echo", session).Get(sessionHeader); echoed != session {
			t.Fatalf("the session %q has become %q", session, echoed)
		}
		return len(sessionByPod) == len(pods)
	})

	// A pod that names no session gets the token, and may echo it. It may also name a session later.
	token := s.get(s.routeURL() + "/echo").Header.Get(sessionHeader)
	if got := send("/echo", token); got.Get("Received") != token || got.Get(sessionHeader) != token || strings.Contains(token, "~") {
		t.Errorf("the token %q has led to %v", token, got)
	}
	namedLater := send("/initialize", token).Get(sessionHeader)
	for range 4 {
		send("/", namedLater)
	}

	// When its pod is gone, a session moves with its ID. The new pod decides whether it knows that ID.
	s.apply("", pods[1:]...)
	_, id, _ := strings.Cut(sessionByPod["a"], "~")
	moved := s.expect(http.StatusNotFound, s.routeURL(), sessionHeader+": "+sessionByPod["a"]).Header
	if next := moved.Get(sessionHeader); moved.Get("Received") != id || next == sessionByPod["a"] || !strings.HasSuffix(next, "~"+id) {
		t.Errorf("the session %q has moved to %v", sessionByPod["a"], moved)
	}
	bareToken, _, _ := strings.Cut(sessionByPod["a"], "~")
	if next := send("/echo", bareToken).Get(sessionHeader); next == bareToken || strings.Contains(next, "~") {
		t.Errorf("the echoed token %q has become %q", bareToken, next)
	}
}

// beginSession starts a long request in a session of one of two pods.
func beginSession(s *site, serviceAnnotations string) (own *pod, cookie string, long pending) {
	s.ruleFields = "sessionPersistence: {type: Cookie}"
	pods := map[string]*pod{"a": s.startPod("a"), "b": s.startPod("b")}
	s.apply(serviceAnnotations, pods["a"], pods["b"])
	first := s.expect(http.StatusOK, s.routeURL())
	own, cookie = pods[first.Header.Get("Pod")], "Cookie: "+first.Cookies()[0].Name+"="+first.Cookies()[0].Value
	s.awaitCount("served requests", 1, func() int { return s.metric("requests_total", `namespace="`+s.name+`"`) })
	long = s.begin(1, s.routeURL()+"/hold", cookie)
	s.awaitHeld(own, 1)
	return own, cookie, long
}

func TestASessionLeavesItsPodOnlyWhileThatIsFull(t *testing.T) {
	t.Parallel()
	s := newSite(t, shared.Get(t))
	own, cookie, long := beginSession(s, queueOf(1))
	if got := s.get(s.routeURL(), cookie); got.Header.Get("Pod") == own.Name || len(got.Cookies()) > 0 {
		t.Errorf("while its pod %s is full, the session gets %v", own.Name, got.Header)
	}
	own.release()
	s.expectAll(long, http.StatusOK)
	product.Until(t, "the session is back", func() bool { return s.get(s.routeURL(), cookie).Header.Get("Pod") == own.Name })
}

// Only an unanswered probe can make a busy pod look hung. A pod with the default settings shows when that probe would be sent.
func TestWithoutEjectionABusyPodKeepsItsSessions(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "") // Another test's reload would leave the requests to old workers, which send no probes.
	s, control := newSite(t, g), newSite(t, g)
	own, cookie, _ := beginSession(s, `headgate.io/eject: "off"`)
	controlPod, _, _ := beginSession(control, "")
	product.Until(t, "the pod with the default settings is probed", func() bool { return controlPod.probes.Load() > 0 })
	if got := s.get(s.routeURL(), cookie).Header.Get("Pod"); got != own.Name || own.probes.Load() > 0 {
		t.Errorf("the session is at the pod %s, and its pod %s has had %d probes", got, own.Name, own.probes.Load())
	}
}
