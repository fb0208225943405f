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

// objectRatios gives the number of Ingresses per Service and per TLS certificate.
type objectRatios struct{ ingressesPerService, ingressesPerCertificate int }

type growingCluster struct {
	*cluster.Cluster
	objectRatios
	ingressCount int
	generation   int // incremented to change endpoints; see endpointsOf
}

func ingressName(i int) string { return fmt.Sprintf("h%d", i) }

func serviceName(i int) string { return fmt.Sprintf("s%d", i) }

func (c *growingCluster) hasCertificate(i int) bool { return i%c.ingressesPerCertificate == 0 }

func (c *growingCluster) serviceCount() int { return c.ingressCount / c.ingressesPerService }

func (c *growingCluster) growTo(ctx context.Context, ingresses int) error {
	from := c.ingressCount
	c.ingressCount = ingresses
	return cluster.ForEachParallel(ctx, ingresses-from, func(ctx context.Context, i int) error {
		return c.addIngress(ctx, from+i)
	})
}

func (c *growingCluster) addIngress(ctx context.Context, i int) error {
	serviceNumber := i / c.ingressesPerService
	if i%c.ingressesPerService == 0 {
		if err := c.CreateService(ctx, serviceName(serviceNumber), endpointsOf(serviceNumber, 0)...); err != nil {
			return err
		}
	}
	ingress := cluster.Ingress(ingressName(i), serviceName(serviceNumber), cluster.FivePaths()...)
	if c.hasCertificate(i) {
		secret, err := newTLSSecret(ingressName(i))
		if err != nil {
			return err
		}
		if _, err := c.Client.CoreV1().Secrets(cluster.Namespace).Create(ctx, secret, metav1.CreateOptions{}); err != nil {
			return fmt.Errorf("create secret %s: %w", secret.Name, err)
		}
		ingress.Spec.TLS = []networkingv1.IngressTLS{{Hosts: []string{ingressName(i) + ".test"}, SecretName: secret.Name}}
	}
	// Without this annotation, hosts with a certificate would redirect HTTP requests, which would then never reach a backend.
	ingress.Annotations = map[string]string{"nginx.ingress.kubernetes.io/ssl-redirect": "false"}
	return c.CreateIngress(ctx, ingress)
}

// endpointsOf returns the endpoint IPs of one Service. Each generation shifts the addresses by one, which replaces one endpoint.
func endpointsOf(serviceNumber, generation int) []string {
	const addressCount = 50000
	var list []string
	firstAddress := serviceNumber*endpointsPerService + generation
	for i := range endpointsPerService {
		list = append(list, cluster.EndpointIP((firstAddress+i)%addressCount))
	}
	return list
}

func newTLSSecret(name string) (*corev1.Secret, error) {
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
		Name: name, Type: corev1.SecretTypeTLS,
		Data: map[string][]byte{
			corev1.TLSCertKey:       pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
			corev1.TLSPrivateKeyKey: pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: pkcs8}),
		},
	}, nil
}
