package reconcile

import (
	"slices"
	"sync"
	"testing"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
)

// fakeSecrets simulates fetching Secrets on demand. A fetch stays pending until the test calls finishFetch.
type fakeSecrets struct {
	mu     sync.Mutex
	wanted []snapshot.Key
	known  []snapshot.Key
}

func (s *fakeSecrets) Want(keys []snapshot.Key) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wanted = slices.Clone(keys)
	return !slices.ContainsFunc(keys, func(k snapshot.Key) bool { return !slices.Contains(s.known, k) })
}

func (s *fakeSecrets) learn(names ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range names {
		s.known = append(s.known, snapshot.Key{Name: name})
	}
}

// secretBuilder makes each Ingress reference a Secret of the same name.
type secretBuilder struct{ *fakeBuilder }

func (b secretBuilder) Build(s *snapshot.Snapshot, now time.Time) *compose.Result {
	r := b.fakeBuilder.Build(s, now)
	for _, i := range s.Ingresses {
		r.PeerSecrets = append(r.PeerSecrets, i.Key)
	}
	return r
}

// TestAPassWaitsForSecrets checks that the loop applies nothing while a newly referenced Secret is being fetched, so that the Secret
// is not reported as missing. The expectations list the Ingresses that nginx serves, and then any reload or push of routes.
func TestAPassWaitsForSecrets(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		s := &fakeSecrets{}
		w.cfg.Secrets, w.cfg.Builder = s, secretBuilder{w.builder}
		w.start()
		w.source.set("a")
		w.wait(secretTimeout / 2)
		w.want("")
		s.learn("a")
		w.follow("a", "reload", "push")
		if !slices.Equal(s.wanted, []snapshot.Key{{Name: "a"}}) {
			t.Errorf("wanted %v", s.wanted)
		}
		// The loop also waits for a Secret that is added later.
		w.source.set("a", "b")
		w.wait(secretTimeout / 2)
		w.want("a")
		s.learn("b")
		w.follow("a b", "push")
		// If a fetch never finishes, the wait ends after secretTimeout.
		w.source.set("a", "b", "c")
		w.wait(secretTimeout / 2)
		w.want("a b")
		w.wait(secretTimeout)
		w.want("a b c", "push")
		w.follow("a b c*1", "push") // an edit of c does not wait a second time
	})
}
