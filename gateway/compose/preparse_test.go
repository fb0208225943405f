package compose_test

import (
	"crypto/x509"
	"reflect"
	"slices"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/compose"
	"headgate/gateway/compose/composetest"
	"headgate/gateway/snapshot"
	"headgate/test/kit/testcert"
)

func clusterWithTLS(tb testing.TB, hosts int) *snapshot.Snapshot {
	tb.Helper()
	c := testcert.Sign(nil, nil, &x509.Certificate{DNSNames: []string{"*.example"}, NotAfter: composetest.Now().Add(time.Hour)})
	data := snapshot.SecretData{"tls.crt": testcert.CertificatePEM(c), "tls.key": testcert.KeyPEM(c)}

	s := snapshotWithHosts(hosts)
	for i := 0; i < len(s.Ingresses); i += 2 {
		in := s.Ingresses[i]
		in.Spec.TLS = []networkingv1.IngressTLS{{Hosts: []string{in.Spec.Rules[0].Host}, SecretName: in.Name}}
		s.Secrets = append(s.Secrets, &snapshot.Secret{Key: in.Key, Type: "kubernetes.io/tls", Data: data})
	}
	return s
}

// Many new Secrets in one build are parsed in parallel. The result must be the same as when they arrive one by one.
func TestManySecretsAtOnceEqualOneByOne(t *testing.T) {
	s := clusterWithTLS(t, 200)
	s.Secrets[7].Data = snapshot.SecretData{"tls.crt": []byte("broken")}
	b := compose.New(composetest.Defaults())
	for n := range s.Secrets {
		part := *s
		part.Secrets = s.Secrets[:n]
		b.Build(&part, composetest.Now())
	}
	allAtOnce := compose.New(composetest.Defaults()).Build(s, composetest.Now())
	oneByOne := b.Build(s, composetest.Now())
	if len(allAtOnce.Model.Certificates) != len(s.Secrets) {
		t.Errorf("got %d certificates, want one for each of the %d Secrets", len(allAtOnce.Model.Certificates), len(s.Secrets))
	}
	if !reflect.DeepEqual(allAtOnce.Model, oneByOne.Model) {
		t.Errorf("all at once:\n%s\none by one:\n%s", composetest.Dump(allAtOnce), composetest.Dump(oneByOne))
	}
	if !slices.Equal(allAtOnce.Problems, oneByOne.Problems) || len(allAtOnce.Problems) != 2 {
		t.Errorf("problems %v, want those of the Secret and its Ingress: %v", allAtOnce.Problems, oneByOne.Problems)
	}
}

// BenchmarkFullWithCertificates measures a full build of 10,000 hosts, half of them with a certificate, as in `make bench-scale`. The
// budget is 1 s.
func BenchmarkFullWithCertificates(b *testing.B) {
	s := clusterWithTLS(b, 10_000)
	for b.Loop() {
		if r := compose.New(composetest.Defaults()).Build(s, composetest.Now()); len(r.Problems) > 0 {
			b.Fatal(r.Problems[0])
		}
	}
}
