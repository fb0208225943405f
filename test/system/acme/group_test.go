package acme_test

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/api/admin"
	"headgate/component/acme"
	"headgate/component/acme/replica"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/pebble"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

func (l *lab) awaitPausedChallenge(reached chan struct{}) {
	l.t.Helper()
	select {
	case <-reached:
	case <-time.After(product.WaitTimeout):
		l.t.Fatal("no host has asked the CA to validate a challenge")
	}
}

// readRecord reads the ACME state that the host has stored for a hostname, or for "account <directory URL>".
func (h *host) readRecord(name string) *replica.Record {
	r, err := replica.Parse([]byte(product.Read(h.t, filepath.Join(h.StateDir, "acme", replica.FileName(name)+".json"))))
	product.Must(h.t, err)
	return r
}

func (h *host) restartWithoutACMEState() {
	h.Stop()
	product.Must(h.t, os.RemoveAll(filepath.Join(h.StateDir, "acme")))
	h.StartDaemon()
}

// Three edge hosts share a virtual IP address (VIP) and read their Ingresses from files. In each of the logged scenarios, the CA must
// issue the certificate only once, and all hosts must end up serving it.
func TestThreeHostsWithoutACluster(t *testing.T) {
	const defaultCertLifetime = 0
	const passToCA, dropRequest = false, true
	l := newLab(t, defaultCertLifetime)
	hosts := l.startHosts(3, "acme:\n  email: ops@example.com\n  ordersPerNamespace: 1000")
	a, b, c := hosts[0], hosts[1], hosts[2]
	l.AwaitGroup()
	l.MoveVIP(b.Host)

	t.Log("the VIP moves after the challenge token is published, and before the CA validates it")
	validationRequested, release := l.ca.pauseNextChallenge()
	l.apply(ingress("shop", acmeAnnotation, "one.example.com"))
	l.awaitPausedChallenge(validationRequested)
	challenge := c.readRecord("one.example.com").State.Challenge
	// Every host must serve the token, but only for the hostname that is being validated.
	for _, h := range hosts {
		for hostname, wantToken := range map[string]bool{"one.example.com": true, "other.example.com": false} {
			got, _, err := l.get(h.Address, "http://"+hostname+"/.well-known/acme-challenge/"+challenge.Token)
			servesToken := got == "200 "+challenge.KeyAuthorization
			if servesToken != wantToken {
				t.Errorf("%s answers for %s: %.80q, %v", h.Name, hostname, got, err)
			}
		}
	}
	l.MoveVIP(c.Host)
	release(passToCA)
	first := l.awaitCertificate("one.example.com", nil)
	l.assertIssuedCount(1)

	t.Log("the host that orders is killed")
	validationRequested, release = l.ca.pauseNextChallenge()
	l.apply(ingress("shop", acmeAnnotation, "one.example.com", "two.example.com"))
	l.awaitPausedChallenge(validationRequested)
	hostsByName := map[string]*host{"a": a, "b": b, "c": c}
	killed := hostsByName[c.readRecord("two.example.com").State.LockHolder]
	killed.Kill()
	release(dropRequest)
	survivors := slices.DeleteFunc(slices.Clone(hosts), func(h *host) bool { return h == killed })
	l.awaitCertificate("two.example.com", nil, survivors...)
	// The killed host returns without its ACME state. It must get the certificate from the others, instead of ordering it again.
	product.Must(t, os.RemoveAll(filepath.Join(killed.StateDir, "acme")))
	killed.StartDaemon()
	l.awaitCertificate("two.example.com", nil)
	l.assertIssuedCount(2)

	t.Log("a host is cut off during a renewal")
	l.MoveVIP(b.Host)
	l.LAN.Cut(t, c.Namespace, "eth0")
	a.Run("certificates", "renew", "one.example.com")
	l.awaitCertificate("one.example.com", first, a, b)
	if certificate := c.managedCertificates()["one.example.com"]; certificate.State != acme.Valid {
		t.Errorf("the host that is cut off: %+v", certificate)
	}
	l.LAN.Heal(t, c.Namespace, "eth0")
	l.awaitCertificate("one.example.com", first)
	l.assertIssuedCount(3)
	l.AwaitGroup()
	l.MoveVIP(b.Host)
	checkManyOrdersAtOnce(l)
}

var manyNamesCount = flag.Int("names", 50, "how many names are ordered at once; make test-matrix has 500")

func checkManyOrdersAtOnce(l *lab) {
	l.t.Logf("%d names at once", *manyNamesCount)
	issuedBefore := l.ca.issuedCount()
	var names []string
	for i := range *manyNamesCount {
		names = append(names, fmt.Sprintf("n%d.example.com", i))
	}
	l.apply(ingress("many", acmeAnnotation, names...))
	for _, h := range l.hosts {
		product.Within(l.t, 10*time.Minute, func() error {
			if s := h.Status(l.t); s.Counts.Certificates < len(names) {
				return fmt.Errorf("%s has %d certificates, and the CA has issued %d; faults: %q; first problem: %v",
					h.Name, s.Counts.Certificates, l.ca.issuedCount(), s.ACME, s.Problems[:min(1, len(s.Problems))])
			}
			return nil
		})
	}
	l.awaitCertificate(names[len(names)-1], nil)
	l.assertIssuedCount(issuedBefore + len(names))
}

// writeKubeconfig returns the path of a kubeconfig with which the edge hosts reach the API server over the lab's network.
// Its service account has the permissions that `headgate rbac` prints for the given settings.
func (l *lab) writeKubeconfig(cluster *apiserver.Cluster, settings string) string {
	roles, err := product.NewGateway(l.t, settings).Command("rbac").Output()
	product.Must(l.t, err)
	cluster.Apply(l.t, string(roles))
	return cluster.RelayedKubeconfig(l.t, l.Listen(servicesIP, 0), "headgate-system", "headgate")
}

// TestTwoHostsWithACluster runs two edge hosts against a real API server. The CA requires external account binding, validates on port
// 443 (TLS-ALPN-01), and issues certificates that last 12 s, so that renewals happen during the test.
// The Ingress also references a Secret of cert-manager, which headgate must not change.
func TestTwoHostsWithACluster(t *testing.T) {
	l, cluster := newLab(t, 12*time.Second), apiserver.Start(t)
	product.Must(t, os.WriteFile(l.Path("eab.key"), []byte(eabSecret+"\n"), 0o600))
	settings := "acme:\n  email: ops@example.com\n  challenge: tls-alpn-01\n  profile: short\n  eab: {keyID: kid-1, keyFile: " +
		l.Path("eab.key") + "}"
	// With an empty list of manifests, the hosts read only the cluster.
	hosts := l.startHosts(2, "manifests: []\nkubeconfig: "+l.writeKubeconfig(cluster, settings)+"\n"+settings)
	l.AwaitGroup()
	l.MoveVIP(hosts[1].Host)
	certManagerCert := testcert.Issue(nil, "shop.example.com", "shop.example.com")
	shopWithSecret := strings.Replace(ingress("shop", acmeAnnotation, "shop.example.com"),
		"spec: {", "spec: {tls: [{secretName: of-cert-manager}], ", 1)
	cluster.Apply(t, l.backendManifests+product.TLSSecret("of-cert-manager", certManagerCert)+"---\n"+
		ingress("away", acmeAnnotation, "away.example.com")+"---\n"+shopWithSecret)
	current := l.awaitCertificate("shop.example.com", nil)
	// away.example.com resolves to an address without a gateway, so its order fails.
	product.Until(t, "an Event reports that the CA cannot reach away.example.com", func() bool {
		events, err := cluster.Client.EventsV1().Events("default").List(t.Context(),
			metav1.ListOptions{FieldSelector: "reason=CertificateNotIssued"})
		return err == nil && len(events.Items) > 0 && strings.Contains(events.Items[0].Note, "port 443")
	})

	t.Log("no request fails during renewals, also without the API server")
	ctx, stop := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()
	// A 12-second certificate can expire before it is renewed. The hosts then fall back to the Secret's certificate, so the clients must
	// trust that certificate too.
	roots := l.ca.Roots.Clone()
	roots.AppendCertsFromPEM(testcert.CertificatePEM(certManagerCert))
	// l.get would trust only the test CA. So the clients call get on a stub of a lab, which has nothing but the extended roots.
	labWithBothRoots := &lab{ca: &testCA{CA: &pebble.CA{Roots: roots}}}
	for _, h := range hosts {
		l.awaitResponse(h.Address, "https://shop.example.com/", "200 app")
		clients.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) { // each client sends a request every 20 ms
				if got, _, err := labWithBothRoots.get(h.Address, "https://shop.example.com/"); got != "200 app" {
					t.Errorf("%s: %.80q, %v", h.Name, got, err)
					return
				}
			}
		})
	}
	// Wait for one renewal with the API server, and for one without it.
	current = l.awaitCertificate("shop.example.com", current)
	cluster.Kill(t)
	current = l.awaitCertificate("shop.example.com", current)
	cluster.Resume(t)

	t.Log("both hosts lose their state files, and must recover the same ACME account")
	accountRecordName := "account " + l.ca.directoryURL
	accountKey := hosts[0].readRecord(accountRecordName).Issued.Key
	// Stop the first host, so that the second cannot copy the state from it, and must read it from the cluster's Secrets.
	hosts[0].Stop()
	hosts[1].restartWithoutACMEState()
	hosts[0].restartWithoutACMEState()
	l.awaitCertificate("shop.example.com", current)
	for _, h := range hosts {
		h.Await(t, "all is well", func(s admin.Status) bool { return s.Ready && len(s.ACME) == 0 })
		if string(h.readRecord(accountRecordName).Issued.Key) != string(accountKey) {
			t.Errorf("%s has another account", h.Name)
		}
	}
	secret, err := cluster.Client.CoreV1().Secrets("default").Get(t.Context(), "of-cert-manager", metav1.GetOptions{})
	if err != nil || string(secret.Data["tls.crt"]) != string(testcert.CertificatePEM(certManagerCert)) {
		t.Errorf("the Secret of the Ingress was touched: %v", err)
	}
}
