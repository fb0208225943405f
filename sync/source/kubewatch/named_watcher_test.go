package kubewatch

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"headgate/gateway/snapshot"
)

func shopKeys(names ...string) (keys []snapshot.Key) {
	for _, name := range names {
		keys = append(keys, snapshot.Key{Namespace: "shop", Name: name})
	}
	return keys
}

func TestASecretIsForgottenWithItsWatch(t *testing.T) {
	t.Parallel()
	source := newFakeServer(t).startSynced(t, Config{})
	within(t, 10*time.Second, "the Secret is read", func() bool { return source.Want(shopKeys("users")) })
	source.Want(nil)
	source.objectCache.mu.Lock()
	defer source.objectCache.mu.Unlock()
	for id := range source.objectCache.entries {
		t.Errorf("the cache still has %v", id)
	}
}

func TestANewSessionKeepsTheSecretsThatItHasNotReadYet(t *testing.T) {
	t.Parallel()
	server := newFakeServer(t)
	source := server.startSynced(t, Config{})
	within(t, 10*time.Second, "the Secret is read", func() bool { return source.Want(shopKeys("users")) })
	first := source.Client()
	server.setIntercept(func(_ http.ResponseWriter, r *http.Request) bool {
		hangs := requestedName(r) == "users"
		if hangs {
			<-r.Context().Done()
		}
		return hangs
	})
	source.Relist()
	within(t, 20*time.Second, "the new session is in use", func() bool { return source.Client() != first })
	if s, _ := source.Snapshot(); len(s.Secrets) != 1 {
		t.Errorf("the snapshot has %d Secrets, want the one that the previous session had", len(s.Secrets))
	}
}

func TestAForbiddenSecretIsAnAnswer(t *testing.T) {
	t.Parallel()
	server := newFakeServer(t)
	source := server.startSynced(t, Config{})
	server.setIntercept(func(w http.ResponseWriter, r *http.Request) bool {
		denied := requestedName(r) == "users"
		if denied {
			w.WriteHeader(http.StatusForbidden)
		}
		return denied
	})
	within(t, 10*time.Second, "the wait has ended", func() bool { return source.Want(shopKeys("users")) })
}

func TestUnreadListsWhatHasNoAnswerYet(t *testing.T) {
	t.Parallel()
	server := newFakeServer(t)
	recovered := make(chan struct{})
	server.setIntercept(func(w http.ResponseWriter, r *http.Request) bool {
		select {
		case <-recovered:
			return false
		default:
		}
		fails := requestedName(r) == "slow" || strings.Contains(r.URL.Path, "/leases/")
		if fails {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		return fails
	})
	source := server.startSynced(t, Config{Lease: shopKeys("leader")[0]})
	source.Want(shopKeys("fast", "slow"))
	source.ConfigMaps().Want(shopKeys("fast", "slow"))
	const want = "[{ConfigMap shop/slow} {Lease shop/leader} {Secret shop/slow}]"
	within(t, 10*time.Second, "Unread returns "+want, func() bool { return fmt.Sprint(source.Unread()) == want })
	close(recovered)
	within(t, 30*time.Second, "everything is read", func() bool { return len(source.Unread()) == 0 })
}
