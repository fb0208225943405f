package doctor

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"headgate/config"
)

func TestRenewalFitsTheInstallation(t *testing.T) {
	const (
		shared = `{"sub": "system:serviceaccount:headgate-system:headgate"}`
		own    = `{"sub": "system:serviceaccount:edge:blue", "kubernetes.io": {"secret": {"name": "blue-host-left"}}}`
	)
	for _, c := range []struct {
		claims, cluster, certificate string
		namespaces                   []string
		want                         string
	}{
		{claims: shared, want: "--out headgate.kubeconfig"},
		{claims: own, want: "--service-account edge/blue --hosts left --out kubeconfigs"},
		{claims: shared, namespaces: []string{"shop", "blog"}, want: "--namespaces shop,blog --out headgate.kubeconfig"},
		{claims: shared, certificate: "shop/tls", want: "--config headgate.yaml --out headgate.kubeconfig"},
		{claims: shared, certificate: "shop/tls", cluster: "green", want: "--endpoints-only --out headgate.kubeconfig"},
	} {
		r := &checker{Subject: Subject{Config: config.Default()}, endpointsCluster: c.cluster}
		r.Config.Namespaces, r.Config.DefaultCertificate = c.namespaces, c.certificate
		r.Config.Kubeconfig = filepath.Join(t.TempDir(), "kubeconfig")
		kubeconfig := `current-context: a
contexts: [{name: a, context: {cluster: a, user: a}}]
clusters: [{name: a, cluster: {server: "https://192.0.2.9:6443"}}]
users: [{name: a, user: {token: ` + fakeJWT(c.claims) + `}}]`
		if err := os.WriteFile(r.Config.Kubeconfig, []byte(kubeconfig), 0o600); err != nil {
			t.Fatal(err)
		}
		want := "headgate bootstrap " + c.want + " --api-server https://192.0.2.9:6443 ("
		if got := r.replaceKubeconfigCommand(); !strings.HasPrefix(got, want) {
			t.Errorf("got %q, want it to begin with %q", got, want)
		}
	}
}
