package kubewatch

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path/filepath"
	"testing"
)

// serveCluster returns the URL of a fake API server whose only object is the Service that identifies the cluster.
func serveCluster(t *testing.T, identity string) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = fmt.Fprintf(w, `{"apiVersion": "v1", "kind": "ServiceList", "items": [{"metadata": {"name": "kubernetes", "uid": %q}}]}`, identity)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// connectToNewCluster points the Source's kubeconfig to a new cluster, and returns a healthy session that has read its identity.
func connectToNewCluster(t *testing.T, source *Source, identity string) *session {
	t.Helper()
	writeFile(t, source.config.Kubeconfig, kubeconfigForServer(serveCluster(t, identity)))
	file, err := loadKubeconfig(source.config)
	if err != nil {
		t.Fatal(err)
	}
	s, err := newSession(source.config, file, netip.AddrPort{}, source.objectCache, source.log, source.callbacks)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.stop)
	s.health.healthy = true
	if !s.readIdentity(t.Context()) || s.clusterIdentity() != identity {
		t.Fatalf("the session has read the identity %q, want %q", s.clusterIdentity(), identity)
	}
	return s
}

func TestAReloadConfirmsOnlyTheKubeconfigThatIsOnDisk(t *testing.T) {
	source, err := New(Config{Kubeconfig: filepath.Join(t.TempDir(), "kubeconfig")})
	if err != nil {
		t.Fatal(err)
	}
	source.current.Store(connectToNewCluster(t, source, "blue"))

	source.candidate = connectToNewCluster(t, source, "green")
	source.ConfirmKubeconfig()
	if source.refuseOtherCluster(t.Context()) {
		t.Fatal("the confirmed kubeconfig is refused")
	}
	green := source.candidate
	source.current.Store(green)

	red := connectToNewCluster(t, source, "red")
	source.candidate = red
	if !source.refuseOtherCluster(t.Context()) {
		t.Fatal("a kubeconfig for a third cluster is accepted without another reload")
	}
	if chosen, warning := source.chooseKubeconfig(red.kubeconfig); chosen.contentHash != green.kubeconfig.contentHash || warning == "" {
		t.Errorf("got the server %s and the warning %q, want the confirmed server and a warning", chosen.config.Host, warning)
	}

	source.ConfirmKubeconfig()
	if chosen, warning := source.chooseKubeconfig(red.kubeconfig); chosen.contentHash != red.kubeconfig.contentHash || warning != "" {
		t.Errorf("after another reload, got the server %s and the warning %q", chosen.config.Host, warning)
	}
}
