package protection_test

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"

	"headgate/sync/nginx/nginxproc"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// classSettingsManifests holds the ConfigMaps, the policy and the Gateway API objects. PORT stands for the gateway's HTTP port.
// Two things in it must be rejected: use-gzip cannot be set for a single class, and the Gateway "intruder" asks for the address of the
// class internal.
const classSettingsManifests = `
{apiVersion: v1, kind: ConfigMap, metadata: {name: common}, data: {proxy-body-size: 5m, proxy-buffering: "on", app-root: /common}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: internal}, data: {denylist-source-range: 127.0.0.9/32, use-gzip: "true"}}
---
{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {name: closed}, spec: {clients: {allow: [198.51.100.0/24]}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: headgate}, spec: {controllerName: headgate.io/ingress}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: everywhere},
  spec: {gatewayClassName: headgate, listeners: [{name: http, protocol: HTTP, port: PORT, hostname: route.test}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: intruder},
  spec: {gatewayClassName: headgate, addresses: [{value: 127.0.0.2}], listeners: [{name: http, protocol: HTTP, port: PORT}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: route},
  spec: {parentRefs: [{name: everywhere}, {name: intruder}], rules: [{backendRefs: [{name: headgate, port: 80}]}]}}
`

// refusingAuthIngress serves auth.test in the class external, with a Service that denies every request.
const refusingAuthIngress = `
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: auth, annotations: {nginx.ingress.kubernetes.io/ssl-redirect: "false"}}
spec:
  ingressClassName: external
  rules: [{host: auth.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: refusing, port: {number: 80}}}}]}}]
`

// authURLIngress protects /app on auth.test in the class CLASS. Its authentication request for /check goes to the same host, and so to
// the class's Ingress for "/".
const authURLIngress = `
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: checked-CLASS
  annotations: {nginx.ingress.kubernetes.io/ssl-redirect: "false", nginx.ingress.kubernetes.io/auth-url: "http://$host/check"}
spec:
  ingressClassName: CLASS
  rules: [{host: auth.test, http: {paths: [{path: /app, pathType: Prefix, backend: {service: {name: CLASS, port: {number: 80}}}}]}}]
`

const guardedIngress = `
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: guarded-CLASS, namespace: guarded, annotations: {nginx.ingress.kubernetes.io/ssl-redirect: "false"}}
spec:
  ingressClassName: CLASS
  rules: [{host: guarded.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: CLASS, port: {number: 80}}}}]}}]
`

// One gateway serves three Ingress classes, each on its own IP address. This test uses the same hostnames in all classes, and checks that
// the settings and access control of one class never apply to another.
func TestEachClassHasItsOwnSettings_Integration(t *testing.T) {
	t.Parallel()
	internal := ingressClasses[0]
	external := ingressClasses[1]
	shared := ingressClasses[2]
	const (
		internalSettings = "configMap: default/internal"
		externalSettings = "policies: [{use: default/closed, namespaces: [guarded]}]"
		globalSettings   = "compat: {ingressNginx: {configMap: default/common}}"
	)
	s := newClassSite(t, internalSettings, externalSettings, globalSettings)
	refusing := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) }))
	t.Cleanup(refusing.Close)
	// The two CAs deliberately have the same subject, "clients". nginx cannot tell such CAs apart when it resumes a TLS session, so it is
	// up to headgate to keep the sessions of the classes apart.
	staffCA, partnerCA := testcert.Issue(nil, "clients"), testcert.Issue(nil, "clients")
	documents := []string{
		strings.ReplaceAll(classSettingsManifests, "PORT", s.httpPort),
		caSecretManifest("internal-ca", staffCA),
		caSecretManifest("external-ca", partnerCA),
		product.Service{Name: "refusing"}.At(refusing.Listener.Addr().String()),
		refusingAuthIngress,
		classIngress{name: "auth-internal", class: internal, host: "auth.test"}.String(),
		classIngress{name: "private", class: internal, host: "private.test"}.String(),
		classIngress{name: "open", class: shared, host: "b.test", hasTLS: true}.String(),
	}
	for _, class := range ingressClasses {
		plain := classIngress{name: "a-" + class.name, class: class, host: "a.test"}
		documents = append(documents, strings.ReplaceAll(guardedIngress, "CLASS", class.name), plain.String())
	}
	for _, class := range []ingressClass{internal, external} {
		withClientCerts := classIngress{name: "mtls-" + class.name, class: class, host: "b.test", hasTLS: true}
		withClientCerts.annotations = "~auth-tls-secret: default/" + class.name + "-ca"
		documents = append(documents, withClientCerts.String(), strings.ReplaceAll(authURLIngress, "CLASS", class.name))
	}
	s.Write("objects.yaml", documents...)
	s.Start()
	s.Settle(t)

	expect := func(t *testing.T, req classRequest, status int) httpclient.Response {
		t.Helper()
		got := s.send(t, req)
		reachedWrongBackend := status == http.StatusOK && got.Body != req.to.name
		if got.Status != status || reachedWrongBackend {
			t.Errorf("%s%s in class %s: got %+v, want status %d", req.host, req.target, req.to.name, got, status)
		}
		return got
	}
	t.Run("ConfigMap", func(t *testing.T) {
		expect(t, classRequest{to: internal, host: "a.test", target: "/"}, http.StatusOK)
		expect(t, classRequest{to: external, host: "a.test", target: "/"}, http.StatusFound) // the common ConfigMap's app-root redirects
		s.expectExplain(t, "ClientRefused", "http://a.test/x", "--address", internal.address, "--client", "127.0.0.9")
		s.expectExplain(t, "default/external", "http://a.test/x", "--address", external.address, "--client", "127.0.0.9")
		// The class internal has the default limit of 1 MiB. The class external gets 5 MiB from the common ConfigMap.
		s.expectExplain(t, `"maxBodyBytes": 1048576`, "http://a.test/x", "--address", internal.address, "-o", "json")
		s.expectExplain(t, `"maxBodyBytes": 5242880`, "http://a.test/x", "--address", external.address, "-o", "json")
		expectContains(t, s.Output("status"), "use-gzip cannot differ for class internal")
	})
	t.Run("policies", func(t *testing.T) {
		expectContains(t, s.Output("explain", "http://guarded.test/x", "--address", external.address), "default/closed")
		if text := s.Output("explain", "http://guarded.test/x", "--address", internal.address); strings.Contains(text, "default/closed") {
			t.Errorf("the policy of class external applies to class internal:\n%s", text)
		}
	})
	t.Run("auth-url asks the route of its own class", func(t *testing.T) {
		expect(t, classRequest{to: internal, host: "auth.test", target: "/app"}, http.StatusOK)
		expect(t, classRequest{to: external, host: "auth.test", target: "/app"}, http.StatusForbidden)
	})
	t.Run("client certificates", func(t *testing.T) {
		partner := withServerName("b.test")
		partner.Certificates = []tls.Certificate{*testcert.Issue(partnerCA, "partner", "partner")}
		partner.ClientSessionCache = tls.NewLRUClientSessionCache(1)
		employee := withServerName("b.test")
		employee.Certificates = []tls.Certificate{*testcert.Issue(staffCA, "employee", "employee")}
		expect(t, classRequest{to: internal, host: "b.test", target: "/x", tlsConfig: employee}, http.StatusOK)
		expect(t, classRequest{to: external, host: "b.test", target: "/x", tlsConfig: employee}, http.StatusBadRequest)
		// The partner first gets a TLS session from the class external, and then tries to resume that session in the class internal.
		for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
			partner.MaxVersion = version
			expect(t, classRequest{to: external, host: "b.test", target: "/x", tlsConfig: partner}, http.StatusOK)
			got := expect(t, classRequest{to: internal, host: "b.test", target: "/x", tlsConfig: partner}, http.StatusBadRequest)
			if got.TLS != nil && got.TLS.DidResume {
				t.Error("a TLS session of class external was resumed in class internal")
			}
		}
		anonymous := withServerName("b.test")
		anonymous.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			t.Error("the shared address asks for a client certificate")
			return &tls.Certificate{}, nil
		}
		expect(t, classRequest{to: shared, host: "b.test", target: "/x", tlsConfig: anonymous}, http.StatusOK)
	})
	// The HTTPRoute is served through the Gateway "everywhere", but not on the address that is reserved for the class internal.
	t.Run("Gateways", func(t *testing.T) {
		expect(t, classRequest{to: shared, host: "route.test", target: "/"}, http.StatusOK)
		expect(t, classRequest{to: internal, host: "route.test", target: "/"}, http.StatusNotFound)
		expectContains(t, s.Output("status"), "127.0.0.2 is reserved for the Ingress class internal")
	})
	t.Run("commands", func(t *testing.T) {
		s.expectExplain(t, `"class": "internal"`, "https://private.test/", "-o", "json")
		s.expectExplain(t, "class internal has host private.test on 127.0.0.2", "http://private.test/", "--address", external.address)
		s.expectExplain(t, "HostNotFound", "http://private.test/", "--address", shared.address)
		// The six Ingresses are auth-internal, private, guarded-internal, a-internal, mtls-internal and checked-internal.
		expectContains(t, s.Output("check"), "class internal: served on 127.0.0.2; Ingresses: 6")
		edited := t.TempDir()
		moved := classIngress{name: "private", class: external, host: "private.test"}
		product.Replace(t, filepath.Join(edited, "moved.yaml"), moved.String())
		difference := s.Output("diff", "--manifests", edited)
		expectContains(t, difference, "private.test of class internal")
		expectContains(t, difference, "private.test of class external")
	})
	t.Run("HTTP/3", func(t *testing.T) { s.checkClassesOverHTTP3(t) })
}

// checkClassesOverHTTP3 checks that the destination address also selects the class for QUIC connections.
func (s *classSite) checkClassesOverHTTP3(t *testing.T) {
	found, err := nginxproc.Detect(t.Context(), nginxproc.Search{Binary: product.Proxy()})
	noError(t, err)
	if !found.Features.HTTP3 {
		t.Skip("this proxy has no HTTP/3; set HEADGATE_TEST_PROXY")
	}
	for _, class := range ingressClasses {
		transport := &http3.Transport{
			TLSClientConfig: withServerName("a.test"),
			QUICConfig:      &quic.Config{HandshakeIdleTimeout: waitTimeout},
			Dial: func(ctx context.Context, _ string, tlsConfig *tls.Config, config *quic.Config) (*quic.Conn, error) {
				return quic.DialAddr(ctx, net.JoinHostPort(class.address, s.httpsPort), tlsConfig, config)
			},
		}
		for host, isServed := range map[string]bool{"a.test": true, "private.test": class.name == "internal"} {
			got := httpclient.Client{}.Do(t.Context(), httpclient.Request{URL: "https://" + host + "/x", Via: transport}).Must(t)
			if got.CommonName() != class.name {
				t.Errorf("%s in class %s: got the certificate of %s", host, class.name, got.CommonName())
			}
			if isServed && got.Body != class.name {
				t.Errorf("%s in class %s: got %+v, want a response from the class's backend", host, class.name, got)
			}
			if !isServed && got.Status != http.StatusNotFound {
				t.Errorf("%s in class %s: got %+v, want status 404", host, class.name, got)
			}
		}
		_ = transport.Close()
	}
}

func (s *classSite) expectExplain(t *testing.T, want string, args ...string) {
	t.Helper()
	expectContains(t, s.Output(append([]string{"explain"}, args...)...), want)
}

func expectContains(t *testing.T, text, want string) {
	t.Helper()
	if !strings.Contains(text, want) {
		t.Errorf("no %q in:\n%s", want, text)
	}
}

func caSecretManifest(name string, authority *tls.Certificate) string {
	return fmt.Sprintf("{apiVersion: v1, kind: Secret, metadata: {name: %s}, data: {ca.crt: %s}}",
		name, base64.StdEncoding.EncodeToString(testcert.CertificatePEM(authority)))
}
