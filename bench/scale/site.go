package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/bench/cluster"
)

const endpointsPerService = 10

// shape says how many Ingresses share a Service, and of how many one has a certificate.
type shape struct{ perService, perCertificate int }

// bed is the cluster and how much of it is filled.
type bed struct {
	*cluster.Cluster
	shape
	ingresses int
	turn      int // of the last change of endpoints
}

func host(i int) string { return fmt.Sprintf("h%d", i) }

func service(i int) string { return fmt.Sprintf("s%d", i) }

func (s *bed) hasCertificate(i int) bool { return i%s.perCertificate == 0 }

func (s *bed) services() int { return s.ingresses / s.perService }

// grow fills the cluster up to so many Ingresses.
func (s *bed) grow(ctx context.Context, ingresses int) error {
	from := s.ingresses
	s.ingresses = ingresses
	return cluster.Each(ctx, ingresses-from, func(ctx context.Context, i int) error { //nolint:wrapcheck // add did
		return s.add(ctx, from+i)
	})
}

func (s *bed) add(ctx context.Context, i int) error {
	backend := i / s.perService
	if i%s.perService == 0 {
		if err := s.Service(ctx, service(backend), peers(backend, 0)...); err != nil {
			return err //nolint:wrapcheck // it says what it made
		}
	}
	ingress := cluster.Ingress(host(i), service(backend), cluster.FivePaths()...)
	if s.hasCertificate(i) {
		secret, err := certificate(host(i))
		if err != nil {
			return err
		}
		if _, err := s.Client.CoreV1().Secrets(cluster.Namespace).Create(ctx, secret, metav1.CreateOptions{}); err != nil {
			return fmt.Errorf("create secret %s: %w", secret.Name, err)
		}
		ingress.Spec.TLS = []networkingv1.IngressTLS{{Hosts: []string{host(i) + ".test"}, SecretName: secret.Name}}
	}
	// Without it the hosts with a certificate would answer http by a redirect, and their peers stay untouched.
	ingress.Annotations = map[string]string{"nginx.ingress.kubernetes.io/ssl-redirect": "false"}
	return s.Create(ctx, ingress) //nolint:wrapcheck // it says what it made
}

// peers are the endpoints of a service; another turn has others.
func peers(backend, turn int) []string {
	const all = 50000
	var list []string
	for p := range endpointsPerService {
		list = append(list, cluster.Peer((backend*endpointsPerService+p+turn)%all))
	}
	return list
}

// certificate makes a Secret with a self-signed ECDSA certificate (P-256).
func certificate(name string) (*corev1.Secret, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("make a key: %w", err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), DNSNames: []string{name + ".test"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		return nil, fmt.Errorf("make a certificate: %w", err)
	}
	pkcs8, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("encode a key: %w", err)
	}
	return &corev1.Secret{
		ObjectMeta: metav1.ObjectMeta{Name: name}, Type: corev1.SecretTypeTLS,
		Data: map[string][]byte{
			corev1.TLSCertKey:       pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
			corev1.TLSPrivateKeyKey: pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: pkcs8}),
		},
	}, nil
}
