package migration

import (
	"cmp"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
	"headgate/test/kit/testlog"
)

// kind describes one kind of Ingress in the cluster that the tests migrate, such as a plain one or one with a redirect. It includes
// the equivalent nginx configuration for the fake ingress-nginx, and a request with its expected status.
// Each kind has its own Service, with the kind's name.
type kind struct {
	name            string
	subdomain       string // is put before the hostname; "*." makes it a wildcard
	annotations     string
	path            string // a regular expression, or "" for the prefix "/"
	tls             bool
	serverBlockBody string // body of the nginx server block; PASS is replaced by a proxy_pass directive
	request         string // URL; HOST is replaced by the Ingress's hostname
	status          int
}

var kinds = []kind{
	{name: "plain", serverBlockBody: "location / { PASS }", request: "http://HOST/cart?token=" + querySecret, status: 200},
	{name: "secure", tls: true, request: "https://HOST/account", status: 200, serverBlockBody: `
		if ($scheme = http) { return 308 https://$host$request_uri; }
		add_header Strict-Transport-Security "max-age=31536000; includeSubDomains" always;
		location / { PASS }`},
	{
		name: "rewritten", path: "/api(/|$)(.*)",
		annotations:     `nginx.ingress.kubernetes.io/use-regex: "true", nginx.ingress.kubernetes.io/rewrite-target: /$2`,
		serverBlockBody: `location ~* "^/api(/|$)(.*)" { rewrite "(?i)/api(/|$)(.*)" /$2 break; PASS } location / { return 404; }`,
		request:         "http://HOST/api/users", status: 200,
	},
	{name: "moved", annotations: "nginx.ingress.kubernetes.io/permanent-redirect: https://example.test/new",
		serverBlockBody: "location / { return 301 https://example.test/new; }", request: "http://HOST/old", status: 301},
	{name: "internal", annotations: "nginx.ingress.kubernetes.io/whitelist-source-range: 198.51.100.0/24",
		serverBlockBody: "location / { allow 198.51.100.0/24; deny all; PASS }", request: "http://HOST/admin", status: 403},
	{name: "tenants", subdomain: "*.", serverBlockBody: "location / { PASS }", request: "http://acme.HOST/", status: 200},
}

const (
	ingressesPerKind = 10
	// querySecret is sent in a query string, and must not appear in the output of any headgate command.
	querySecret = "hunter2"
)

func (k kind) host(i int) string { return fmt.Sprintf("%s%d.example.test", k.name, i) }

// class is an IngressClass that is migrated from a controller at oldAddress to headgate at newAddress. The names of its Ingresses and
// Services start with prefix.
type class struct {
	name, prefix           string
	oldAddress, newAddress string
	// podNetwork is the third byte of the addresses of its pods.
	podNetwork int
}

var nginxClass = class{name: "nginx", oldAddress: oldAddress, newAddress: newAddress, podNetwork: 1}

func (k kind) ingress(c class, i int) string {
	pathType, tlsEntry := "Prefix", ""
	if k.path != "" {
		pathType = "ImplementationSpecific"
	}
	if k.tls {
		tlsEntry = "{hosts: [" + k.host(i) + "], secretName: " + c.prefix + "wildcard}"
	}
	service := c.prefix + k.name
	ingressName := fmt.Sprintf("%s%d", service, i)
	host, path := k.subdomain+k.host(i), cmp.Or(k.path, "/")
	return fmt.Sprintf(`---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {namespace: shop, name: %s, annotations: {%s}}
spec:
  ingressClassName: %s
  tls: [%s]
  rules: [{host: %q, http: {paths: [{path: %q, pathType: %s, backend: {service: {name: %s, port: {number: 80}}}}]}}]
`, ingressName, k.annotations, c.name, tlsEntry, host, path, pathType, service)
}

// site describes the applications of one class twice: as manifests for headgate, and as nginx server blocks for the old gateway.
type site struct {
	class              class
	manifests, servers string
	certificate        *tls.Certificate
}

func startSite(t *testing.T, c class) site {
	selfSignedCA := testcert.Issue(nil, "authority")
	s := site{class: c, certificate: testcert.Issue(selfSignedCA, "wildcard", "*.example.test")}
	s.manifests = product.TLSSecret(c.prefix+"wildcard, namespace: shop", s.certificate)
	for n, k := range kinds {
		pod := startPod(t, fmt.Sprintf("10.244.%d.%d:8080", c.podNetwork, n+1), c.prefix+k.name)
		s.manifests += product.Service{Name: c.prefix + k.name, Namespace: "shop"}.At(pod)
		// Like ingress-nginx, the old gateway presents a placeholder certificate for hosts without TLS.
		pemFile := "fake.pem"
		if k.tls {
			pemFile = "wildcard.pem"
		}
		for i := range ingressesPerKind {
			s.manifests += k.ingress(c, i)
			s.servers += strings.Join([]string{
				"server {",
				"listen " + c.oldAddress + ":80;",
				"listen " + c.oldAddress + ":443 ssl;",
				"server_name " + k.subdomain + k.host(i) + ";",
				"ssl_certificate " + pemFile + ";",
				"ssl_certificate_key " + pemFile + ";",
				// $upstream is only for the access log, in which ingress-nginx names the backend as namespace-service-port.
				"set $upstream shop-" + c.prefix + k.name + "-80;",
				strings.ReplaceAll(k.serverBlockBody, "PASS", "proxy_pass http://"+pod+";"),
				"}\n",
			}, "\n")
		}
	}
	return s
}

// startPod starts a backend that echoes its name and the request in the response body, and returns the backend's address. Its cookie and
// its X-Nonce header differ in each response, as in a real application.
func startPod(t *testing.T, address, name string) string {
	listener, err := net.Listen("tcp", address)
	product.Must(t, err)
	pod := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Powered-By", "PHP") // ingress-nginx's ConfigMap hides this header
		w.Header().Set("X-Nonce", rand.Text())
		w.Header().Set("Set-Cookie", "session="+rand.Text()+"; Path=/; HttpOnly")
		_, _ = fmt.Fprintln(w, name, r.Host, r.RequestURI, r.Header.Get("X-Forwarded-Proto"))
	})}}
	pod.Start()
	t.Cleanup(pod.Close)
	return address
}

// oldGateway is a plain nginx that responds and logs like ingress-nginx.
type oldGateway struct {
	accessLog string
	stop      func() // lets open requests finish
}

func startOldGateway(t *testing.T, s site) oldGateway {
	dir := product.PublicDir(t)
	for name, c := range map[string]*tls.Certificate{
		"wildcard": s.certificate, "fake": testcert.Issue(nil, "Fake Certificate", "ingress.local"),
	} {
		product.Replace(t, filepath.Join(dir, name+".pem"), string(testcert.CertificatePEM(c))+string(testcert.KeyPEM(c)))
	}
	product.Replace(t, filepath.Join(dir, "nginx.conf"), `
daemon off; pid nginx.pid; events {}
http {
  client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
  log_format upstreaminfo '$remote_addr - $remote_user [$time_local] "$request" $status $body_bytes_sent '
    '"$http_referer" "$http_user_agent" $request_length $request_time [$upstream] [] '
    '$upstream_addr $upstream_response_length $upstream_response_time $upstream_status $request_id';
  access_log access.log upstreaminfo;
  server_names_hash_bucket_size 128;
  proxy_set_header Host $host;
  proxy_set_header X-Forwarded-Proto $scheme;
  proxy_hide_header X-Powered-By;
`+s.servers+"}\n")
	// Always use Debian's nginx here, even if the proxy under test is OpenResty, which would need the path of its Lua libraries.
	cmd := exec.Command("/usr/sbin/nginx", "-p", dir, "-c", "nginx.conf", "-e", "stderr")
	log := &testlog.Buffer{}
	cmd.Stdout, cmd.Stderr = log, log
	product.Must(t, cmd.Start())
	stop := sync.OnceFunc(func() {
		_ = cmd.Process.Signal(syscall.SIGQUIT)
		if err := cmd.Wait(); err != nil {
			t.Errorf("the old gateway: %v\n%s", err, log)
		}
	})
	t.Cleanup(stop)
	product.Eventually(t, func() error {
		c, err := net.Dial("tcp", s.class.oldAddress+":443")
		if err != nil {
			return fmt.Errorf("%w\n%s", err, log)
		}
		return c.Close()
	})
	return oldGateway{accessLog: filepath.Join(dir, "access.log"), stop: stop}
}
