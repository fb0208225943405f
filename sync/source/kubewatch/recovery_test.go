package kubewatch

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"headgate/gateway/snapshot"
)

// After its third refused connection, an informer pauses for 3.2 to 6.4 s. A session has several, so one of them has just begun its pause.
func TestASourceStopsAtOnceWhileConnectionsAreRefused(t *testing.T) {
	t.Parallel()
	server := newFakeServer(t)
	_ = server.Listener.Close()
	_, stop := server.runSource(t, Config{}, "token: t")
	<-time.After(5 * time.Second)
	if took := stop(); took > time.Second {
		t.Errorf("Run took %v to end", took)
	}
}

// Behind a TCP balancer, one address stands for several servers, and only a new connection can reach another one.
func TestABrokenServerBehindABalancerIsLeft(t *testing.T) {
	t.Parallel()
	server := newFakeServer(t)
	source := server.startSynced(t, Config{})
	first, lastBroken := source.Client(), server.connections.Load()
	server.setIntercept(func(w http.ResponseWriter, r *http.Request) bool {
		isBroken := r.Context().Value(connectionNumber{}).(int32) <= lastBroken
		if isBroken {
			http.Error(w, "etcd failed", http.StatusInternalServerError)
		}
		return isBroken
	})
	within(t, 15*time.Second, "a healthy server is read", func() bool { return source.Client() != first && source.Health().Healthy })
}

func TestOneFailedPollCausesNoListing(t *testing.T) {
	t.Parallel()
	server := newFakeServer(t)
	server.startSynced(t, Config{})
	var polls atomic.Int32
	server.setIntercept(func(w http.ResponseWriter, r *http.Request) bool {
		fails := r.URL.Path == readyPath && polls.Add(1) == 1
		if fails {
			w.WriteHeader(http.StatusInternalServerError)
		}
		return fails
	})
	within(t, 30*time.Second, "the polls have gone on", func() bool { return polls.Load() >= 5 })
	if got := server.listings.Load(); got != 1 {
		t.Errorf("the cluster was listed %d times, want once", got)
	}
}

func TestNewSessionsKeepAGrowingPause(t *testing.T) {
	t.Parallel()
	server := newFakeServer(t)
	source := server.startSynced(t, Config{})
	for end := time.Now().Add(5 * time.Second); time.Now().Before(end); <-time.After(50 * time.Millisecond) {
		source.Reconnect()
	}
	if renewals := server.listings.Load() - 1; renewals < 1 || renewals > 2 {
		t.Errorf("%d new sessions within 5 s, want one at once and one after 2 s", renewals)
	}
}

// The resourceVersion "0" lets the server answer from a cache of any age. After a watch has expired, client-go asks for the version that
// it has seen last, and a server that pages the list then returns exactly that old state.
func TestAListIsAConsistentRead(t *testing.T) {
	t.Parallel()
	server := newFakeServer(t)
	var lists, ingressLists atomic.Int32
	server.setIntercept(func(w http.ResponseWriter, r *http.Request) bool {
		query := r.URL.Query()
		if query.Has("sendInitialEvents") {
			http.Error(w, "no streaming lists", http.StatusUnprocessableEntity)
			return true
		}
		read, _ := parseResourceRead(r)
		if read.resource == "ingresses" && read.verb == "watch" && ingressLists.Load() == 1 {
			http.Error(w, "too old resource version", http.StatusGone)
			return true
		}
		if read.verb == "list" {
			lists.Add(1)
			if read.resource == "ingresses" {
				ingressLists.Add(1)
			}
			if version := query.Get("resourceVersion"); version != "" {
				t.Errorf("%s are listed with the resourceVersion %q", read.resource, version)
			}
		}
		return false
	})
	server.startSynced(t, Config{})
	within(t, 20*time.Second, "the Ingresses are listed again", func() bool { return ingressLists.Load() > 1 })
	if lists.Load() < 5 {
		t.Errorf("only %d lists were requested", lists.Load())
	}
}

func TestAHangingCredentialPluginIsAFailure(t *testing.T) {
	t.Parallel()
	// The plugin prints a token that has already expired, so it runs for each request. It hangs for as long as the file "hang" exists.
	folder := t.TempDir()
	hang, plugin := filepath.Join(folder, "hang"), filepath.Join(folder, "plugin")
	const version = "client.authentication.k8s.io/v1"
	writeFile(t, plugin, fmt.Sprintf(`while [ -e %s ]; do sleep 0.2; done
echo '{"apiVersion": %q, "kind": "ExecCredential", "status": {"token": "t", "expirationTimestamp": "2001-01-01T00:00:00Z"}}'
`, hang, version))
	server := newFakeServer(t)
	server.StartTLS()
	source, stop := server.runSource(t, Config{},
		fmt.Sprintf("exec: {apiVersion: %s, command: /bin/sh, args: [%q], interactiveMode: Never}", version, plugin))
	within(t, 20*time.Second, "the Source has synced", func() bool { h := source.Health(); return h.Synced && h.Healthy })

	writeFile(t, hang, "")
	defer func() { _ = os.Remove(hang) }()
	within(t, 20*time.Second, "the plugin is reported", func() bool {
		h := source.Health()
		return !h.Healthy && strings.Contains(h.LastError, "credential plugin")
	})
	if took := stop(); took > time.Second {
		t.Errorf("Run took %v to end", took)
	}
}

func TestASlowServerIsBelievedThatAKindIsMissing(t *testing.T) {
	t.Parallel()
	server := newFakeServer(t)
	server.setIntercept(func(_ http.ResponseWriter, r *http.Request) bool {
		if r.URL.Path == readyPath {
			select {
			case <-r.Context().Done():
			case <-time.After(pollTimeout + time.Second):
			}
		}
		return false
	})
	server.StartTLS()
	source, _ := server.runSource(t, Config{Features: []snapshot.Feature{snapshot.EdgePolicies}}, "token: t")
	within(t, 30*time.Second, "nothing is unread", func() bool { return source.Health().Synced && len(source.Unread()) == 0 })
}
