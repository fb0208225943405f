package boot

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	authenticationv1 "k8s.io/api/authentication/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/mmdb"
	"headgate/test/kit/pebble"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
	"headgate/test/kit/viplab"
)

// This file sets up two edge hosts with all features turned on, together with a router, an API server, an ACME CA, an identity provider and
// a pod.

// Both hosts announce the two routed addresses over BGP. Three more virtual IP addresses are on one host at a time, which announces them
// with ARP: sharedAddress for Ingresses, balancerAddress for a LoadBalancer Service, and gatewayAddress for a Gateway.
const (
	routedAddress         = "203.0.113.10" // for Ingresses
	routedBalancerAddress = "203.0.113.20" // for a LoadBalancer Service
	providerAddress       = "10.77.0.3"    // the OpenID Connect identity provider
	// bannedAddress is the client IP that customNginxConfig denies.
	bannedAddress = "10.77.0.4"
)

const (
	kubeconfigFile  = "/etc/headgate/kubeconfig"
	stateFolder     = "/var/lib/headgate"
	customAccessLog = "/var/log/headgate/own.log"
)

// The pool "near" holds the addresses that are announced with ARP, and the pool "routed" holds the one for BGP. The failure detection
// timeouts are long, so that a busy machine does not cause a failover.
const allFeaturesConfig = `kubeconfig: ` + kubeconfigFile + `
publish: {addresses: [` + sharedAddress + `]}
gossip: {members: [10.77.0.41, 10.77.0.42]}
vip:
  interface: host0
  addresses: [` + sharedAddress + `, ` + routedAddress + `]
  priority: %[3]d
  preemptDelay: 1s
  heartbeat: 300ms
  misses: 10
  proxyTimeout: 5s
loadBalancer:
  directReturn: true
  pools:
  - {name: near, addresses: [` + balancerAddress + `-` + gatewayAddress + `]}
  - {name: routed, addresses: [` + routedBalancerAddress + `/32]}
bgp:
  asn: 64512
  peers:
  - {name: tor, address: ` + routerAddress + `, asn: 64500, passwordFile: /etc/headgate/bgp.password, bfd: true, bfdMultiplier: 20}
  advertisements: [{from: all, vips: [` + routedAddress + `], pools: [routed]}]
acme: {email: ops@example.com, ca: %[2]q, caFile: /etc/headgate/ca.pem, challenge: http-01}
geoipDatabase: /var/lib/GeoIP/country.mmdb
webhook: {listen: "` + sharedAddress + `:9443"}
metrics: {remote: {listen: "%[1]s:9789", allow: [10.77.0.0/24]}}
accessLog: {path: /var/log/headgate/access.log, format: json}
limitScope: group
`

// customNginxConfig is a file of nginx directives such as an administrator might add.
const customNginxConfig = "access_log " + customAccessLog + ";\ndeny " + bannedAddress + ";\n"

// greeterPlugin is a Lua plugin that responds to requests by itself, so only a host that has the plugin can give pluginResponse.
const (
	pluginResponse = "hello from the plugin"
	greeterPlugin  = `return { access = function(r) r:respond(200, "` + pluginResponse + `") end }` + "\n"
)

// featurePolicies maps the name of an EdgePolicy to its spec. Each policy applies to the hostname NAME.example.com.
var featurePolicies = map[string]string{
	"login":   `{authenticate: [{oidc: {issuer: "https://` + providerAddress + `", secret: sso, ca: provider}}]}`,
	"quota":   `{limits: [{requests: 1000000, per: month, scope: group}]}`,
	"cache":   `{cache: {ttl: 1s}}`,
	"plugin":  `{plugins: [{name: greeter}]}`,
	"country": `{clients: {allow: [DE]}}`,
}

const featureIngress = `
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: %[1]s, annotations: {%[2]s}}
spec:
  ingressClassName: headgate
  rules: [{host: %[1]s.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: shop, port: {number: 80}}}}]}}]
`

const featureObjects = `
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: headgate}
spec: {controller: headgate.io/ingress}
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: near}
spec: {type: LoadBalancer, loadBalancerClass: headgate.io/load-balancer, loadBalancerIP: ` + balancerAddress + `, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: routed}
spec: {type: LoadBalancer, loadBalancerClass: headgate.io/load-balancer, loadBalancerIP: ` + routedBalancerAddress + `, ports: [{port: 80}]}
---
apiVersion: v1
kind: Secret
metadata: {name: sso}
stringData: {clientID: shop, clientSecret: a-secret-of-more-than-32-characters}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: provider}
data: {ca.crt: %q}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: headgate}
spec: {controllerName: headgate.io/ingress}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec: {gatewayClassName: headgate, addresses: [{value: ` + gatewayAddress + `}], listeners: [{name: http, protocol: HTTP, port: 81}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: shop, port: 80}]}]}
`

const endpointSliceTemplate = `
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: %[1]s, labels: {kubernetes.io/service-name: %[1]s}}
addressType: IPv4
ports: [{name: "", port: 8080}]
endpoints: [{addresses: [%[2]s], conditions: {ready: true}}]
`

// site holds the two edge hosts and the servers that they depend on.
type site struct {
	// topLevelTest owns the servers and hosts that a subtest starts, so that they outlive that subtest.
	topLevelTest *testing.T
	lab          lab
	// first has the higher priority. The test injects all faults into this host.
	first, second *host
	router        *viplab.Router
	cluster       *apiserver.Cluster
	// apiRelay forwards the hosts' connections to the API server, so that a test can cut them.
	apiRelay  *trackingListener
	caURL     string
	caPEM     []byte
	roots     *x509.CertPool // the roots of the certificates that the CA issues
	gossipKey string

	pod      *http.Server // the current backend; see movePod
	podCount int
}

func newSite(t *testing.T) *site {
	s := &site{topLevelTest: t, lab: currentLab()}
	s.lab.indexRepository(t)
	// The first host gets a separate disk for its state folder, which a test can fill.
	s.first = newHost(t, s.lab, "edge21", 41, mountStateDisk)
	s.second = newHost(t, s.lab, "edge22", 42)
	for _, address := range []string{providerAddress, bannedAddress} {
		addAddress(t, address)
	}
	bothHosts := &pair{hosts: s.hosts()}
	s.router = bothHosts.startRouter(t, viplab.BIRD, routerAddress, routedAddress, routedBalancerAddress)

	// Pebble's DNS server resolves every name to sharedAddress, so that challenges reach the hosts.
	pebble.DisableDelays()
	nameServer := net.JoinHostPort(serverAddress, "53")
	pebble.ServeNames(t, nameServer, sharedAddress)
	const noShortLivedProfile = 0
	ca := pebble.New(nameServer, noShortLivedProfile)
	s.caURL, s.caPEM = ca.Serve(t, listen(t, serverAddress+":0"))
	s.roots = ca.Roots

	s.cluster = apiserver.Start(t)
	s.apiRelay = &trackingListener{Listener: listen(t, serverAddress+":0")}
	s.cluster.Relay(t, s.apiRelay)
	s.cluster.InstallGatewayAPI(t, apiserver.Standard, "gatewayclasses", "gateways", "httproutes", "referencegrants")
	s.cluster.Apply(t, product.Read(t, "../../../packaging/crd.yaml"))
	s.cluster.Apply(t, fmt.Sprintf(featureObjects, startIdentityProvider(t)))
	s.cluster.Apply(t, fmt.Sprintf(featureIngress, "shop", `headgate.io/acme: "true"`))
	for name, spec := range featurePolicies {
		s.cluster.Apply(t, fmt.Sprintf("{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {name: %s}, spec: %s}", name, spec))
		s.cluster.Apply(t, fmt.Sprintf(featureIngress, name, `headgate.io/acme: "true", headgate.io/policies: `+name))
	}
	s.movePod(t)
	return s
}

func (s *site) hosts() [2]*host { return [2]*host{s.first, s.second} }

func listen(t *testing.T, address string) net.Listener {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", address)
	product.Must(t, err)
	return l
}

func addAddress(t *testing.T, address string) {
	t.Helper()
	product.Must(t, shell(t.Context(), "", `ip address add "$1/24" dev "$2"`, address, bridge))
}

// mountStateDisk mounts a separate file system on the state folder, so that a test can fill it. Its content survives a reboot of the host.
func mountStateDisk(t *testing.T, h *host) {
	product.Must(t, os.MkdirAll(h.path(stateFolder), 0o750))
	product.Must(t, syscall.Mount("state", h.path(stateFolder), "tmpfs", 0, "size=4g"))
}

// movePod replaces the pod by one with another address. The old address refuses connections once the cluster has the new one.
func (s *site) movePod(t *testing.T) {
	t.Helper()
	s.podCount++
	address := fmt.Sprintf("10.77.0.%d", 200+s.podCount)
	addAddress(t, address)
	old := s.pod
	pod := &http.Server{ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // an error only means that the client has left
		_, _ = io.WriteString(w, backendBody)
	})}
	s.pod = pod
	listener := listen(t, address+":8080")
	go func() { _ = pod.Serve(listener) }() // returns when the pod is closed
	s.topLevelTest.Cleanup(func() { _ = pod.Close() })
	for _, service := range []string{"shop", "near", "routed"} {
		s.cluster.Apply(t, fmt.Sprintf(endpointSliceTemplate, service, address))
	}
	if old != nil {
		product.Must(t, old.Close())
	}
}

// startIdentityProvider serves an OpenID Connect discovery document and keys, and returns the server's CA certificate.
// That is enough for redirects to the login page. The test never completes a login.
func startIdentityProvider(t *testing.T) (certificatePEM []byte) {
	const issuer = "https://" + providerAddress
	key, _, err := ed25519.GenerateKey(nil)
	product.Must(t, err)
	documents := map[string]map[string]any{
		"/.well-known/openid-configuration": {
			"issuer": issuer, "jwks_uri": issuer + "/keys", "authorization_endpoint": issuer + "/login", "token_endpoint": issuer + "/token",
		},
		"/keys": {"keys": []map[string]string{{"kty": "OKP", "crv": "Ed25519", "kid": "one", "x": base64.RawURLEncoding.EncodeToString(key)}}},
	}
	root := testcert.Issue(nil, "root of the identity provider")
	serverCert := testcert.Sign(root, nil, &x509.Certificate{IPAddresses: []net.IP{net.ParseIP(providerAddress)}})
	server := &httptest.Server{
		Listener: listen(t, providerAddress+":443"),
		TLS:      &tls.Config{Certificates: []tls.Certificate{*serverCert}},
		Config: &http.Server{ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_ = json.NewEncoder(w).Encode(documents[r.URL.Path]) // after an error, the daemon fetches the document again
		})},
	}
	server.StartTLS()
	t.Cleanup(server.Close)
	return testcert.CertificatePEM(root)
}

// trackingListener remembers its connections, so that a test can close all connections from one host.
type trackingListener struct {
	net.Listener
	accepted sync.Map // the keys are net.Conn
}

func (l *trackingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err == nil {
		l.accepted.Store(conn, nil)
	}
	return conn, err
}

func (l *trackingListener) closeConnectionsFrom(h *host) {
	for key := range l.accepted.Range {
		if conn := key.(net.Conn); strings.HasPrefix(conn.RemoteAddr().String(), h.address+":") {
			_ = conn.Close() // it may have ended already
		}
	}
}

// install puts the working tree's package and the configuration on a host. The host still needs grantAccess and installLocalFiles.
func (s *site) install(t *testing.T, h *host) {
	t.Helper()
	h.apt(t, "install headgate="+newVersion)
	priority := 100
	if h == s.first {
		priority = 150
	}
	if s.gossipKey == "" {
		s.gossipKey = h.mustRun(t, "headgate gossip genkey")
	}
	h.write(t, configFile, fmt.Sprintf(allFeaturesConfig, h.address, s.caURL, priority))
	h.write(t, "/etc/headgate/gossip.key", s.gossipKey)
	h.write(t, "/etc/headgate/bgp.password", "sesame\n")
	h.write(t, "/etc/headgate/ca.pem", string(s.caPEM))
	h.write(t, kubeconfigFile, "") // created now so that it gets its group and mode; grantAccess fills it
	h.mustRun(t, "cd /etc/headgate && chgrp headgate gossip.key bgp.password kubeconfig && chmod 0640 gossip.key bgp.password kubeconfig")
}

// installLocalFiles adds the files that an administrator must put on each host, because headgate does not replicate them.
func installLocalFiles(t *testing.T, h *host) {
	t.Helper()
	h.write(t, "/etc/headgate/plugins/greeter.lua", greeterPlugin)
	h.write(t, "/etc/headgate/nginx/server/site.conf", customNginxConfig)
	// This GeoIP database places the test network in Germany, which the policy "country" allows.
	h.write(t, "/var/lib/GeoIP/country.mmdb", string(mmdb.Database(t, mmdb.Nested, map[string]string{"10.77.0.0/24": "DE"})))
	h.mustRun(t, "install -o headgate-proxy -g headgate-proxy -m 0660 /dev/null "+customAccessLog)
}

// tokenSecret returns the manifest of the Secret to which a host's token is bound. Deleting the Secret revokes the token.
func tokenSecret(h *host) string {
	return "{apiVersion: v1, kind: Secret, metadata: {namespace: headgate-system, name: " + h.name + "}}"
}

// grantAccess writes a host's kubeconfig. It is the test's own kubeconfig, with a new token and with the relay as the server.
func (s *site) grantAccess(t *testing.T, h *host) {
	t.Helper()
	s.cluster.Apply(t, tokenSecret(h))
	request := &authenticationv1.TokenRequest{Spec: authenticationv1.TokenRequestSpec{
		BoundObjectRef: &authenticationv1.BoundObjectReference{APIVersion: "v1", Kind: "Secret", Name: h.name},
	}}
	accounts := s.cluster.Client.CoreV1().ServiceAccounts("headgate-system")
	token, err := accounts.CreateToken(t.Context(), "headgate", request, metav1.CreateOptions{})
	product.Must(t, err)
	config, err := clientcmd.LoadFromFile(s.cluster.KubeconfigPath)
	product.Must(t, err)
	for user := range config.AuthInfos {
		config.AuthInfos[user] = &clientcmdapi.AuthInfo{Token: token.Status.Token}
	}
	for _, c := range config.Clusters {
		c.Server = "https://" + s.apiRelay.Addr().String()
		c.TLSServerName = "127.0.0.1" // the name in the API server's certificate
	}
	text, err := clientcmd.Write(*config)
	product.Must(t, err)
	h.write(t, kubeconfigFile, string(text))
}
