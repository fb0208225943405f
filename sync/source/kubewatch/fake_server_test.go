package kubewatch

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"headgate/gateway/snapshot"
)

// fakeServer is an API server on which every Secret and ConfigMap that is requested by name exists. It has no other objects.
type fakeServer struct {
	*httptest.Server
	// intercept reports whether it has handled a request itself.
	intercept   atomic.Pointer[func(http.ResponseWriter, *http.Request) bool]
	connections atomic.Int32
	listings    atomic.Int32 // how often the Ingresses were requested from the start, which each new session does
}

// connectionNumber is the context key for the number of a request's connection, counted from 1.
type connectionNumber struct{}

func newFakeServer(t *testing.T) *fakeServer {
	f := &fakeServer{}
	f.Server = httptest.NewUnstartedServer(f)
	f.EnableHTTP2 = true
	f.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	f.Config.ConnContext = func(ctx context.Context, _ net.Conn) context.Context {
		return context.WithValue(ctx, connectionNumber{}, f.connections.Add(1))
	}
	f.setIntercept(func(http.ResponseWriter, *http.Request) bool { return false })
	t.Cleanup(f.Close)
	return f
}

func (f *fakeServer) setIntercept(intercept func(http.ResponseWriter, *http.Request) bool) {
	f.intercept.Store(&intercept)
}

func (f *fakeServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	read, isRead := parseResourceRead(r)
	streamsList := r.URL.Query().Has("sendInitialEvents")
	if read.resource == "ingresses" && streamsList {
		f.listings.Add(1)
	}
	if (*f.intercept.Load())(w, r) || r.URL.Path == readyPath {
		return
	}
	var kind snapshot.Kind
	for _, k := range snapshot.Kinds() {
		if strings.HasSuffix(r.URL.Path, "/"+k.Resource) && !k.IsCustomResource {
			kind = k
		}
	}
	if kind.Name == "" {
		http.NotFound(w, r)
		return
	}
	object := func(kindName, metadata string) string {
		return fmt.Sprintf(`"apiVersion": %q, "kind": %q, "metadata": {"resourceVersion": "7"%s}`, kind.APIVersion(), kindName, metadata)
	}
	item := ""
	if name := requestedName(r); name != "" && (kind.Name == secretKind || kind.Name == configMapKind) {
		item = "{" + object(kind.Name, fmt.Sprintf(`, "namespace": %q, "name": %q`, read.namespace, name)) + "}"
	}
	w.Header().Set("Content-Type", "application/json")
	if !isRead || read.verb == "list" {
		_, _ = fmt.Fprintf(w, `{%s, "items": [%s]}`, object(kind.Name+"List", ""), item)
		return
	}
	if streamsList && item != "" {
		_, _ = fmt.Fprintf(w, `{"type": "ADDED", "object": %s}`, item)
	}
	if streamsList {
		_, _ = fmt.Fprintf(w, `{"type": "BOOKMARK", "object": {%s}}`, object(kind.Name, `, "annotations": {"k8s.io/initial-events-end": "true"}`))
	}
	_ = http.NewResponseController(w).Flush()
	<-r.Context().Done()
}

func requestedName(r *http.Request) string {
	_, rest, _ := strings.Cut(r.URL.Query().Get("fieldSelector"), "metadata.name=")
	name, _, _ := strings.Cut(rest, ",")
	return name
}

// runSource starts a Source that reads the server as the given user of a kubeconfig. stop returns how long Run took to end.
func (f *fakeServer) runSource(t *testing.T, config Config, user string) (source *Source, stop func() time.Duration) {
	t.Helper()
	config.Kubeconfig = filepath.Join(t.TempDir(), "kubeconfig")
	cluster := fmt.Sprintf("server: %q, insecure-skip-tls-verify: true", "https://"+f.Listener.Addr().String())
	writeFile(t, config.Kubeconfig, kubeconfigWith("{"+cluster+"}", "{"+user+"}"))
	source, err := New(config)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = source.Run(ctx) })
	stop = func() time.Duration {
		began := time.Now()
		cancel()
		running.Wait()
		return time.Since(began)
	}
	t.Cleanup(func() { stop() })
	return source, stop
}

// startSynced starts the server, and returns a Source that has read it.
func (f *fakeServer) startSynced(t *testing.T, config Config) *Source {
	t.Helper()
	f.StartTLS()
	source, _ := f.runSource(t, config, "token: t")
	within(t, 20*time.Second, "the Source has synced", func() bool { h := source.Health(); return h.Synced && h.Healthy })
	return source
}

func within(t *testing.T, limit time.Duration, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(limit); !holds(); <-time.After(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("not within %v: %s", limit, what)
		}
	}
}
