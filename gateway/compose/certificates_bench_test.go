package compose_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/compose"
	"headgate/gateway/compose/composetest"
	"headgate/gateway/snapshot"
)

// BenchmarkFullWithCertificates is BenchmarkFull with an ECDSA certificate for every other host, as in bench-scale (budget: 1 s).
func BenchmarkFullWithCertificates(b *testing.B) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		b.Fatal(err)
	}
	encode := func(kind string, der []byte, err error) []byte {
		if err != nil {
			b.Fatal(err)
		}
		return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
	}
	template := &x509.Certificate{DNSNames: []string{"*.example"}, NotAfter: composetest.Now().Add(time.Hour)}
	data := snapshot.SecretData{}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	data["tls.crt"] = encode("CERTIFICATE", der, err)
	der, err = x509.MarshalPKCS8PrivateKey(key)
	data["tls.key"] = encode("PRIVATE KEY", der, err)

	s := cluster(10_000)
	for i := 0; i < len(s.Ingresses); i += 2 {
		in := s.Ingresses[i]
		in.Spec.TLS = []networkingv1.IngressTLS{{Hosts: []string{in.Spec.Rules[0].Host}, SecretName: in.Name}}
		s.Secrets = append(s.Secrets, &snapshot.Secret{Meta: snapshot.Meta{Key: in.Key}, Type: "kubernetes.io/tls", Data: data})
	}
	for b.Loop() {
		if r := compose.New(composetest.Defaults()).Build(s, composetest.Now()); len(r.Problems) > 0 {
			b.Fatal(r.Problems[0])
		}
	}
}
