package migration

import (
	"bufio"
	"cmp"
	"crypto/tls"
	"encoding/json"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
	"headgate/sync/source/manifests"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// podAddress is the backends' IP address in tests with a real API server, which rejects loopback endpoints.
const podAddress = "192.0.2.77"

// echoService is a Service whose ports all point to one echo server.
type echoService struct {
	*corev1.Service
	echo netip.AddrPort
}

func (s echoService) key() snapshot.Key { return snapshot.Key{Namespace: s.Namespace, Name: s.Name} }

// These patterns find references to Services in JSON. Both capture the name, the namespace and the port.
var (
	backendRef = regexp.MustCompile(`"name":"([\w-]+)",(?:"namespace":"([\w-]+)",)?"port":(\d+)`)
	serviceURL = regexp.MustCompile(`://([\w-]+)\.([\w-]+)\.svc[\w.]*(?::(\d+))?`)
)

// startServices starts an echo server on podIP for each Service that the test case defines, or that the converter's output references. A
// Service that is defined with ports keeps them. Other Services get the ports that the output references.
func startServices(t *testing.T, testCase *conversionCase, output []manifests.Raw, podIP string) (all []echoService) {
	defined := map[snapshot.Key]*corev1.Service{}
	for _, o := range slices.Concat(testCase.input, output) {
		if o.Kind == "Service" {
			s := new(corev1.Service)
			product.Must(t, json.Unmarshal(o.JSON, s))
			s.Namespace = cmp.Or(s.Namespace, testCase.namespace)
			defined[snapshot.Key{Namespace: s.Namespace, Name: s.Name}] = s
		}
	}
	toStart := referencedServices(output)
	for _, o := range output {
		if o.Kind == "Service" { // a Service that the converter generates comes with its own endpoints, so it needs no echo server
			delete(toStart, o.Key)
			delete(defined, o.Key)
		}
	}
	for key, s := range defined {
		if len(s.Spec.Ports) == 0 && toStart[key] != nil {
			s.Spec.Ports = toStart[key].Spec.Ports
		}
		toStart[key] = s
	}
	for _, key := range slices.SortedFunc(maps.Keys(toStart), snapshot.Key.Compare) {
		all = append(all, echoService{Service: toStart[key], echo: startEcho(t, podIP+":0", key)})
	}
	return all
}

func referencedServices(objects []manifests.Raw) map[snapshot.Key]*corev1.Service {
	services := map[snapshot.Key]*corev1.Service{}
	for _, o := range objects {
		if o.Kind == "Gateway" || o.Kind == "ListenerSet" {
			continue // a listener also has a name and a port, so backendRef would mistake it for a backend
		}
		text := string(o.JSON)
		matches := slices.Concat(backendRef.FindAllStringSubmatch(text, -1), serviceURL.FindAllStringSubmatch(text, -1))
		for _, match := range matches {
			name, namespace, portText := match[1], match[2], match[3]
			// The converter closes a TCP, UDP or TLS route by pointing it at a Service of this name, which does not exist. Do not create it.
			if name == framework.ClosedPolicy {
				continue
			}
			number, _ := strconv.Atoi(cmp.Or(portText, "80"))
			port := corev1.ServicePort{Name: "tcp-" + strconv.Itoa(number), Port: int32(number), Protocol: corev1.ProtocolTCP}
			if o.Kind == "UDPRoute" {
				port.Name, port.Protocol = "udp-"+strconv.Itoa(number), corev1.ProtocolUDP
			}
			key := snapshot.Key{Namespace: cmp.Or(namespace, o.Key.Namespace), Name: name}
			service := services[key]
			if service == nil {
				service = &corev1.Service{Namespace: key.Namespace, Name: key.Name}
				services[key] = service
			}
			if !slices.Contains(service.Spec.Ports, port) {
				service.Spec.Ports = append(service.Spec.Ports, port)
			}
		}
	}
	return services
}

// manifests returns the YAML of the Service and its EndpointSlice. change, which may be nil, holds the annotations and application
// protocols that the converter asks the user to add to the Service.
func (s echoService) manifests(t *testing.T, change *framework.ServiceChange) string {
	if change == nil {
		change = &framework.ServiceChange{}
	}
	edited := s.DeepCopy()
	edited.APIVersion, edited.Kind = "v1", "Service"
	for name, value := range change.Annotations {
		metav1.SetMetaDataAnnotation(&edited.ObjectMeta, name, value)
	}
	slice := discoveryv1.EndpointSlice{
		TypeMeta:    metav1.TypeMeta{APIVersion: "discovery.k8s.io/v1", Kind: "EndpointSlice"},
		ObjectMeta:  metav1.ObjectMeta{Namespace: s.Namespace, Name: s.Name, Labels: map[string]string{discoveryv1.LabelServiceName: s.Name}},
		AddressType: discoveryv1.AddressTypeIPv4,
		Endpoints: []discoveryv1.Endpoint{
			{Addresses: []string{s.echo.Addr().String()}, Conditions: discoveryv1.EndpointConditions{Ready: new(true), Serving: new(true)}},
		},
	}
	for i, p := range edited.Spec.Ports {
		if protocol := change.AppProtocols[int(p.Port)]; protocol != "" {
			edited.Spec.Ports[i].AppProtocol = &protocol
		}
		slice.Ports = append(slice.Ports, discoveryv1.EndpointPort{
			Name: &p.Name, Protocol: new(cmp.Or(p.Protocol, corev1.ProtocolTCP)), Port: new(int32(s.echo.Port())),
		})
	}
	return yamlDocument(t, edited) + yamlDocument(t, slice)
}

// startEcho starts a backend that describes each request in the Echo-* headers of its response.
//   - On one port, it serves HTTP/1 and HTTP/2, with and without TLS. It replies to UDP datagrams with its name.
//   - Its certificate has the common name backend-NAME, and is valid for the Service's DNS names and *.backend.test.
//   - It serves the public key of the test's JWTs at /jwks.json, and an OpenID discovery document.
//   - A request header such as "Answer-NAME: 403" sets the status, so it can act as an external authorization server.
func startEcho(t *testing.T, address string, key snapshot.Key) netip.AddrPort {
	var listener net.Listener
	var datagrams net.PacketConn
	product.Eventually(t, func() (err error) { // tries again if the chosen TCP port is already in use for UDP
		listener, err = net.Listen("tcp", address)
		product.Must(t, err)
		if datagrams, err = net.ListenPacket("udp", listener.Addr().String()); err != nil {
			_ = listener.Close()
		}
		return err
	})
	name := key.Name + "." + key.Namespace + ".svc"
	config := &tls.Config{
		Certificates: []tls.Certificate{
			*testcert.Issue(authority(t, "backends"), "backend-"+key.Name, key.Name, name, name+".cluster.local", "*.backend.test"),
		},
		ClientAuth: tls.RequestClientCert, NextProtos: []string{"h2", "http/1.1"},
	}
	//nolint:forbidigo // refused handshakes are expected
	server := &http.Server{Handler: echoHandler(key.Name, keySet(t)), Protocols: new(http.Protocols), ErrorLog: log.New(io.Discard, "", 0)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetHTTP2(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	go func() { _ = server.Serve(newOptionalTLSListener(listener, config)) }() // it ends with Close
	go func() {
		for {
			_, client, err := datagrams.ReadFrom(make([]byte, 256))
			if err != nil {
				return
			}
			_, _ = datagrams.WriteTo([]byte(key.Name), client)
		}
	}()
	t.Cleanup(func() { _, _ = server.Close(), datagrams.Close() })
	return netip.MustParseAddrPort(listener.Addr().String())
}

func echoHandler(name, jwks string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		// If the response ends before the request, Go resets the HTTP/2 stream, and nginx may then drop the response.
		_, _ = io.Copy(io.Discard, r.Body)
		for header, value := range map[string]string{"Backend": name, "Path": r.RequestURI, "Host": r.Host, "Protocol": r.Proto} {
			w.Header().Set("Echo-"+header, value)
		}
		for header, values := range r.Header {
			w.Header()["Echo-Request-"+header] = values
		}
		if r.TLS != nil {
			w.Header().Set("Echo-BackendTLS", cmp.Or(r.TLS.ServerName, "-"))
			for _, c := range r.TLS.PeerCertificates {
				w.Header().Add("Echo-BackendClient", c.Subject.CommonName)
			}
		}
		if status, err := strconv.Atoi(r.Header.Get("Answer-" + name)); err == nil {
			w.WriteHeader(status)
		}
		if strings.HasSuffix(r.URL.Path, "/jwks.json") {
			_, _ = io.WriteString(w, jwks)
		}
		if r.URL.Path == "/.well-known/openid-configuration" {
			issuer := "http://" + r.Host
			_ = json.NewEncoder(w).Encode(map[string]string{
				"issuer": issuer, "jwks_uri": issuer + "/jwks.json", "authorization_endpoint": "https://login.backend.test/",
				"token_endpoint": issuer + "/token",
			})
		}
	}
}

type optionalTLSListener struct {
	net.Listener
	ready  chan net.Conn // passes a connection to Accept, once it is known whether the connection uses TLS
	closed chan struct{} // closed when the inner listener stops accepting connections
}

// newOptionalTLSListener detects TLS by the first byte of each connection. It waits for that byte in a separate goroutine, because
// proxies open spare connections that stay idle.
func newOptionalTLSListener(inner net.Listener, config *tls.Config) net.Listener {
	const tlsHandshakeRecord = 0x16
	l := optionalTLSListener{Listener: inner, ready: make(chan net.Conn), closed: make(chan struct{})}
	go func() {
		defer close(l.closed)
		for {
			conn, err := inner.Accept()
			if err != nil {
				return
			}
			go func() {
				reader := bufio.NewReader(conn)
				var peeked net.Conn = peekedConn{conn, reader}
				if first, err := reader.Peek(1); err == nil && first[0] == tlsHandshakeRecord {
					peeked = tls.Server(peeked, config)
				}
				select {
				case l.ready <- peeked:
				case <-l.closed:
					_ = conn.Close()
				}
			}()
		}
	}()
	return l
}

func (l optionalTLSListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.ready:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// peekedConn reads through the buffered reader that has peeked at the first byte, so that the buffered bytes are not lost.
type peekedConn struct {
	net.Conn
	reader *bufio.Reader
}

func (c peekedConn) Read(p []byte) (int, error) { return c.reader.Read(p) }
