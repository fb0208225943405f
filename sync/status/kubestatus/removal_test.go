package kubestatus

import (
	"io"
	"net/http"
	"path"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

// cannedServer is a fake API server that counts writes. Requests for a resource without an object fail.
type cannedServer struct {
	objects map[string]string // JSON, by resource
	writes  int
}

func (s *cannedServer) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Method != http.MethodGet {
		s.writes++
	}
	object, found := s.objects[path.Base(path.Dir(strings.TrimSuffix(r.URL.Path, "/status")))]
	if !found {
		return nil, syscall.ENETUNREACH
	}
	header := http.Header{"Content-Type": {"application/json"}}
	return &http.Response{StatusCode: http.StatusOK, Header: header, Body: io.NopCloser(strings.NewReader(object))}, nil
}

func (s *cannedServer) client() kubernetes.Interface {
	return kubernetes.NewForConfigOrDie(&rest.Config{Host: "http://127.0.0.1", Transport: s})
}

func TestTheServiceOfARecreatedGatewayIsNotDeleted(t *testing.T) {
	const service = `{"apiVersion": "v1", "kind": "Service", "metadata": {"ownerReferences": [{"uid": "new", "controller": true}]}}`
	for gateway, wantWrites := range map[types.UID]int{"old": 0, "new": 1} {
		server := &cannedServer{objects: map[string]string{"services": service}}
		err := removeOwned(t.Context(), server.client().CoreV1().Services("shop"), "edge", gateway)
		if err != nil || server.writes != wantWrites {
			t.Errorf("cleaning up after the %s Gateway: %d deletions (%v), want %d", gateway, server.writes, err, wantWrites)
		}
	}
}

func TestAStoppingHostClearsNoStatusInDoubt(t *testing.T) {
	const freeLease = `{"apiVersion": "coordination.k8s.io/v1", "kind": "Lease"}`
	published := func(uid string) string {
		return `{"apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
			"metadata": {"namespace": "shop", "name": "a", "resourceVersion": "5", "uid": "` + uid + `"},
			"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.10"}]}}}`
	}
	for name, c := range map[string]struct {
		objects    map[string]string
		wantWrites int
	}{
		"it is the last host":           {map[string]string{"leases": freeLease, "ingresses": published("1")}, 1},
		"the Lease cannot be read":      {map[string]string{"ingresses": published("1")}, 0},
		"the Ingress was created again": {map[string]string{"leases": freeLease, "ingresses": published("2")}, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			server := &cannedServer{objects: c.objects}
			w, err := New(Config{Client: server.client, Addresses: []string{"192.0.2.10"}, Identity: "host-1"})
			if err != nil {
				t.Fatal(err)
			}
			desired := desiredState([]string{"a"}, ingress("a", "1", "5"))
			w.latest.Store(&desired)
			w.clearStatusesIfLastHost(t.Context())
			if server.writes != c.wantWrites {
				t.Errorf("%s: %d writes, want %d", name, server.writes, c.wantWrites)
			}
		})
	}
}
