package secrets

import (
	"io"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"headgate/component/acme/replica"
	"headgate/internal/wakeup"
)

// emptyCluster is an API server without Secrets, whose watches never end by themselves. began receives when one is opened.
func emptyCluster(t *testing.T) (client *kubernetes.Clientset, began chan struct{}) {
	t.Helper()
	began = make(chan struct{}, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if !r.URL.Query().Has("watch") {
			_, _ = io.WriteString(w, `{"apiVersion": "v1", "kind": "SecretList"}`)
			return
		}
		_ = http.NewResponseController(w).Flush()
		wakeup.Send(began)
		<-r.Context().Done()
	}))
	t.Cleanup(server.Close)
	return kubernetes.NewForConfigOrDie(&rest.Config{Host: server.URL}), began
}

func TestWatchMovesToTheNewHome(t *testing.T) {
	blue, ofBlue := emptyCluster(t)
	green, ofGreen := emptyCluster(t)
	var home atomic.Pointer[kubernetes.Clientset]
	home.Store(blue)
	c := New("headgate-acme", func() kubernetes.Interface { return home.Load() })
	store := replica.New(t.TempDir(), "edge1", func() {})
	var following sync.WaitGroup
	t.Cleanup(following.Wait)
	following.Go(func() { c.Follow(t.Context(), store, func() {}) })

	<-ofBlue
	home.Store(green)
	select {
	case <-ofGreen:
	case <-time.After(time.Minute):
		t.Fatal("the Secrets of the new home are not watched")
	}
	if _, err := c.Condition(); err != nil {
		t.Errorf("the change is reported as a fault: %v", err)
	}
}
