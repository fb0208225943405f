package product

import (
	"cmp"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"net"
	"strings"

	"headgate/test/kit/testcert"
)

// Class returns the manifest of an IngressClass for headgate. Like all manifests of this file, it begins with the YAML separator "---", so
// that manifests can be concatenated.
func Class(name string) string {
	return "---\napiVersion: networking.k8s.io/v1\nkind: IngressClass\nmetadata: {name: " + name +
		"}\nspec: {controller: headgate.io/ingress}\n"
}

// TLSSecret returns the manifest of a Secret of type kubernetes.io/tls. name is inserted into the YAML as it is, so it may be followed by
// more metadata, as in "tls, namespace: shop".
func TLSSecret(name string, c *tls.Certificate) string {
	return RawTLSSecret(name, testcert.CertificatePEM(c), testcert.KeyPEM(c))
}

// RawTLSSecret is like TLSSecret, but accepts any bytes as the certificate chain and the key, even invalid ones.
func RawTLSSecret(name string, chain, key []byte) string {
	encode := base64.StdEncoding.EncodeToString
	return fmt.Sprintf("---\napiVersion: v1\nkind: Secret\nmetadata: {name: %s}\ntype: kubernetes.io/tls\ndata: {tls.crt: %s, tls.key: %s}\n",
		name, encode(chain), encode(key))
}

// Service describes a Kubernetes Service with one port and no selector. Only Name is required.
type Service struct {
	Name, Namespace string
	Port            int    // 0 means 80
	PortName        string // none by default
	Protocol        string // "" means TCP
	// These are entries of YAML flow mappings, such as "a: b, c: d". They are added to the Service's annotations, to its spec and to its
	// port.
	Annotations, Spec, PortFields string
}

// At returns the manifests of the Service and of its EndpointSlice NAME-1. Each peer is "address:port", all with the same port.
func (s Service) At(peers ...string) string {
	metadata := s.metadataFields(s.Name)
	if s.Annotations != "" {
		metadata += ", annotations: {" + s.Annotations + "}"
	}
	return fmt.Sprintf(`---
apiVersion: v1
kind: Service
metadata: {%s}
spec: {ports: [{name: %q, port: %d, protocol: %s, %s}], %s}
`, metadata, s.PortName, cmp.Or(s.Port, 80), cmp.Or(s.Protocol, "TCP"), s.PortFields, s.Spec) + s.Slice(s.Name+"-1", peers...)
}

func (s Service) Slice(name string, peers ...string) string {
	var endpoints []string
	port := "80" // an EndpointSlice has one port for all endpoints; this default applies only if there are no peers
	for _, peer := range peers {
		var address string
		address, port, _ = net.SplitHostPort(peer)
		endpoints = append(endpoints, fmt.Sprintf("{addresses: [%q]}", address))
	}
	return fmt.Sprintf(`---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {%s, labels: {kubernetes.io/service-name: %s}}
addressType: IPv4
ports: [{name: %q, port: %s, protocol: %s}]
endpoints: [%s]
`, s.metadataFields(name), s.Name, s.PortName, port, cmp.Or(s.Protocol, "TCP"), strings.Join(endpoints, ", "))
}

func (s Service) metadataFields(name string) string {
	if s.Namespace == "" {
		return "name: " + name
	}
	return "name: " + name + ", namespace: " + s.Namespace
}
