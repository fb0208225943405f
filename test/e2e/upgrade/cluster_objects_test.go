package upgrade

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"headgate/component/acme/replica"
	"headgate/component/acme/secrets"
	"headgate/component/webhook"
	"headgate/gateway/ipam"
	"headgate/gateway/snapshot"
	"headgate/test/kit/product"
	"headgate/test/kit/samples"
)

// A new host has no stored files, so it reads the ACME account and certificates from the Secrets that a release wrote.
func TestACMESecretsOfReleasesAreRead(t *testing.T) {
	for _, sample := range []policySample{sample03, sample05, sample06} {
		t.Run(filepath.Base(sample.dir), sample.checkACMESecrets)
	}
}

func (s policySample) checkACMESecrets(t *testing.T) {
	// kubectl saved the sample of 0.3 with the kind List, but an API server responds with SecretList.
	list := strings.Replace(s.readTrimmed(t, "secrets/acme.json"), `"List"`, `"SecretList"`, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = fmt.Fprint(w, list)
	}))
	t.Cleanup(server.Close)
	client := kubernetes.NewForConfigOrDie(&rest.Config{Host: server.URL})
	ignoreChange := func() {}
	store := replica.New(t.TempDir(), "edge2", ignoreChange)
	secretReader := secrets.New("headgate-acme", func() kubernetes.Interface { return client })
	var following sync.WaitGroup
	following.Go(func() { secretReader.Follow(t.Context(), store, ignoreChange) })
	t.Cleanup(following.Wait)

	product.Until(t, "the account and the certificate are read", func() bool { return len(store.All()) == 2 })
	issued := store.Get("acme.example.com").Issued
	_, err := tls.X509KeyPair(issued.Chain, issued.Key)
	product.Must(t, err)
	if len(store.Get("account https://127.0.0.1:14000/dir").Issued.Key) == 0 {
		t.Error("the account has lost its key")
	}
}

// The admission webhook's keys are stored twice: in a Secret, and in the state folder. Each copy has three generations of keys.
func TestWebhookKeysOfReleasesAreRead(t *testing.T) {
	for _, sample := range []struct{ dir, stateFile, address string }{
		{release03, "/state/webhook.json", "127.0.0.1:9443"},
		{release05, "/cluster-state/webhook.json", "192.0.2.10:9443"},
		{release06, "/cluster-state/webhook.json", "192.0.2.10:9443"},
	} {
		var secret corev1.Secret
		product.Must(t, json.Unmarshal(read(t, sample.dir+"/secrets/webhook.json"), &secret))
		for _, text := range [][]byte{secret.Data[webhook.SecretKey], read(t, sample.dir+sample.stateFile)} {
			keys, err := webhook.ParseKeys(text)
			product.Must(t, err)
			for _, generation := range []webhook.Generation{keys.Previous, keys.Current, keys.Next} {
				_, err := x509.ParseCertificate(generation.Certificate)
				if err != nil || generation.Path == "" || keys.Address != sample.address {
					t.Errorf("%s: the keys for %q are incomplete: %v", sample.dir, keys.Address, err)
				}
			}
		}
	}
}

// The Lease tells a new host which Ingresses without a class are served, and which object last had each released address.
func TestLeaseOfReleasesIsRead(t *testing.T) {
	samples.ForEachReleaseSince(t, "0.5", func(t *testing.T, release samples.Release) {
		var lease coordinationv1.Lease
		product.Must(t, json.Unmarshal(release.HostFile(t, "objects/lease.json"), &lease))
		if got := snapshot.FromLease(&lease).Served; len(got) > 0 {
			t.Errorf("the empty list of Ingresses without a class became %v", got)
		}
		lease.Annotations[snapshot.ClasslessAnnotation] = string(release.HostFile(t, "objects/served-without-class"))
		want := []snapshot.Key{{Namespace: "default", Name: "classless"}, {Namespace: "shop", Name: "web"}}
		if got := snapshot.FromLease(&lease).Served; !slices.Equal(got, want) {
			t.Errorf("the Ingresses without a class are %v, want %v", got, want)
		}
		text := lease.Annotations[snapshot.FreedAddressesAnnotation]
		if got := ipam.ParseHistory(text).Text(); got == "" || got != text {
			t.Errorf("the released addresses %q became %q", text, got)
		}
	})
}
