package howto

import (
	"cmp"
	"crypto/ed25519"
	"crypto/tls"
	"encoding/base64"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"time"

	"headgate/test/kit/acmesh"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/pebble"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// fixtures maps the name of a guide to a function that starts the servers that the guide assumes, such as a CA.
// The function runs before the test executes the guide's commands. Simpler prerequisites are shell scripts in testdata/before.
var fixtures = map[string]func(*host){
	"authentication":      (*host).startAuthServers,
	"certificates":        (*host).startCA,
	"common-tasks":        (*host).prepareCommonTasks,
	"control-plane":       (*host).startFirstControlPlaneNode,
	"crawlers":            (*host).startAnubisMock,
	"floating-ips":        (*host).startHetznerMock,
	"from-ingress-nginx":  (*host).startCluster,
	"from-other-gateways": (*host).startClusterWithGatewayAPI,
	"grpc-and-websockets": (*host).startGRPCServer,
	"import-certificates": (*host).startCA,
	"http3":               (*host).checkHTTP3Support,
	"replace-a-cluster":   (*host).startSecondCluster,

	"from-haproxy-and-keepalived": (*host).startHAProxyPair,
	"wildcard-certificates":       (*host).startCAAndDNSProvider,
}

// These addresses are assigned in testdata/host.sh and testdata/isolate.sh. Clients reach headgate at gatewayAddress. outsideAddress
// belongs to the network namespace that stands for all other machines.
const (
	nameServer     = "127.0.0.1:53"
	gatewayAddress = "192.0.2.10"
	outsideAddress = "192.0.2.200"
)

// runWhoamiPod stands in for the image traefik/whoami. It does not return.
func runWhoamiPod() {
	flags := flag.NewFlagSet("whoami", flag.ExitOnError)
	port := flags.String("port", "80", "")
	name := flags.String("name", "", "")
	_ = flags.Parse(os.Args[1:]) // it exits on an error
	fmt.Println(http.ListenAndServe(net.JoinHostPort(os.Getenv("POD_IP"), *port), whoami(*name)))
	os.Exit(1)
}

// whoami responds with the request that it received. On /echo it accepts a protocol upgrade, and then closes the connection.
func whoami(name string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/echo" && r.Header.Get("Upgrade") == "websocket" {
			if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
				fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
				_ = conn.Close()
			}
			return
		}
		if delay, err := time.ParseDuration(r.URL.Query().Get("wait")); err == nil {
			time.Sleep(delay) // like the real image, act as a slow backend for a query such as ?wait=3s
		}
		if name != "" {
			fmt.Fprintln(w, "Name:", name)
		}
		fmt.Fprintf(w, "Hostname: %s\nRemoteAddr: %s\n", cmp.Or(os.Getenv("POD_NAME"), "web-0"), r.RemoteAddr)
		_ = r.Write(w)
	}
}

func (h *host) startServer(address string, handler http.HandlerFunc, certificates ...tls.Certificate) {
	var listener net.Listener
	product.Must(h.t, h.outside.Do(func() (err error) {
		listener, err = net.Listen("tcp", address)
		return err
	}))
	if len(certificates) > 0 {
		listener = tls.NewListener(listener, &tls.Config{Certificates: certificates})
	}
	server := &http.Server{Handler: handler, Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	go func() { _ = server.Serve(listener) }() // it ends with Close
	h.t.Cleanup(func() { _ = server.Close() })
}

// servePublicSite stands in for a site on the internet: the edge host resolves its name and trusts its certificate.
func (h *host) servePublicSite(name string, handler http.HandlerFunc) {
	authority := testcert.Issue(nil, "Test CA")
	h.writeFile("/etc/ssl/certs/ca-certificates.crt", string(testcert.CertificatePEM(authority)))
	h.writeFile("/etc/hosts", product.Read(h.t, "/etc/hosts")+outsideAddress+" "+name+"\n")
	h.startServer(outsideAddress+":443", handler, *testcert.Issue(authority, name, name))
}

// startCA runs the test CA Pebble under Let's Encrypt's hostname, so that a guide works with the default ACME settings.
// It also starts a DNS server that resolves every name to the gateway, where the CA then validates its challenges.
func (h *host) startCA() {
	pebble.ServeNames(h.t, nameServer, gatewayAddress)
	h.serveCA()
}

func (h *host) startCAAndDNSProvider() {
	names := pebble.ServeNames(h.t, nameServer, gatewayAddress)
	h.serveCA()
	product.Must(h.t, os.Symlink(acmesh.Program(h.t), h.scratch+"/bin/acme.sh"))
	// The fake API publishes each TXT record in the DNS server, where the CA then finds it.
	api := &acmesh.PowerDNS{Token: "your-api-key", Publish: func(name string, values []string) {
		names.DeleteDNSTXTRecord(name)
		for _, value := range values {
			names.AddDNSTXTRecord(name, value)
		}
	}}
	h.startServer(outsideAddress+":8081", api.ServeHTTP)
}

func (h *host) serveCA() {
	pebble.DisableDelays()
	const defaultCertLifetime = 0
	ca := pebble.New(nameServer, defaultCertLifetime)
	h.servePublicSite("acme-v02.api.letsencrypt.org", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/directory" { // Let's Encrypt and Pebble serve the ACME directory at different paths
			r.URL.Path = "/dir"
		}
		ca.Handler.ServeHTTP(w, r)
	})
}

// startAuthServers starts an external authentication server that rejects every request, and a JWT issuer.
// The guide's commands get a valid JWT in $TOKEN.
func (h *host) startAuthServers() {
	h.startServer(":4180", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) })

	const issuer = "https://id.example.com"
	encode := base64.RawURLEncoding.EncodeToString
	public, private, err := ed25519.GenerateKey(nil)
	product.Must(h.t, err)
	pebble.ServeNames(h.t, nameServer, outsideAddress)
	h.servePublicSite("id.example.com", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if r.URL.Path == "/keys" {
			fmt.Fprintf(w, `{"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "1", "x": %q}]}`, encode(public))
		} else { // the OpenID Connect discovery document
			fmt.Fprintf(w, `{"issuer": %q, "jwks_uri": %q}`, issuer, issuer+"/keys")
		}
	})
	claims := fmt.Appendf(nil, `{"iss": %q, "aud": "shop", "sub": "ann", "exp": %d}`, issuer, time.Now().Add(time.Hour).Unix())
	header := []byte(`{"alg": "EdDSA", "kid": "1"}`)
	signingInput := encode(header) + "." + encode(claims)
	signature := ed25519.Sign(private, []byte(signingInput))
	h.env = append(h.env, "TOKEN="+signingInput+"."+encode(signature))
}

func (h *host) startGRPCServer() {
	h.startServer(":50051", func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor != 2 {
			w.WriteHeader(http.StatusHTTPVersionNotSupported)
			return
		}
		_, _ = io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "application/grpc")
		_, _ = w.Write(make([]byte, 5)) // the gRPC frame header of an empty message
		_ = http.NewResponseController(w).Flush()
		w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
	})
}

func (h *host) startClusterWithGatewayAPI() {
	h.startCluster()
	h.cluster.InstallGatewayAPI(h.t, apiserver.Standard)
}

// checkHTTP3Support skips the guide's last step if nginx lacks HTTP/3, as on Debian 12.
// The guide's script in testdata/after then checks the behavior without HTTP/3.
func (h *host) checkHTTP3Support() {
	options, err := exec.Command(product.Proxy(), "-V").CombinedOutput()
	product.Must(h.t, err)
	if !strings.Contains(string(options), "http_v3_module") {
		h.skippedSection = "verify-that-http3-is-offered"
		h.env = append(h.env, "WITHOUT_HTTP3=1")
	}
}
