package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/bench/cluster"
	"headgate/test/kit/module"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
	"headgate/test/kit/viplab"
)

const (
	httpPort, httpsPort = 80, 443
	kernelPort          = 5000 // port of the Service "kernel", whose packets the Linux kernel forwards
	streamPort          = 5001 // port of the Service "stream", whose connections a user-space proxy forwards

	plainHostCount = 20 // Ingresses without a feature, named h0 to h19
	// previewCount is the number of short-lived applications that exist at a time, like preview deployments of pull requests.
	previewCount = 12
	// The user "bench" with the password "password".
	passwordFile     = "bench:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n"
	origin           = "https://app.test"      // the Origin header that clients send and that the CORS settings allow
	authAndMirrorURL = "http://h0.default.svc" // the target of authentication and mirror requests
)

type annotations = map[string]string

func featureAnnotations() map[string]annotations {
	return map[string]annotations{
		"cors":     {"enable-cors": "true", "cors-allow-origin": origin},
		"basic":    {"auth-type": "basic", "auth-secret": "users"},
		"auth":     {"auth-url": authAndMirrorURL + "/"},
		"cached":   {"auth-url": authAndMirrorURL + "/", "auth-cache-key": "$http_authorization"},
		"mirror":   {"mirror-target": authAndMirrorURL + "$request_uri"},
		"rewrite":  {"rewrite-target": "/app"},
		"limit":    {"limit-rps": "100000"},
		"sticky":   {"affinity": "cookie"},
		"buffered": {"proxy-buffering": "on"},
	}
}

// site manages the Kubernetes objects of the soak test. Each change uses names and addresses that have not been used before, so that
// an unbounded cache in the gateway shows up as memory growth.
type site struct {
	api *cluster.Cluster
	// ingressNames lists the permanent Ingresses. Each has a Service and a TLS Secret of the same name.
	ingressNames  []string
	services      []string
	podIPs        map[string][]string // endpoint addresses by Service, oldest first
	podCount      int
	newestPreview atomic.Int64
}

func newSite(t testing.TB, api *cluster.Cluster) *site {
	s := &site{api: api, ingressNames: slices.Sorted(maps.Keys(featureAnnotations())), podIPs: map[string][]string{}}
	for i := range plainHostCount {
		s.ingressNames = append(s.ingressNames, fmt.Sprint("h", i))
	}
	root, err := module.Root()
	product.Must(t, err)
	product.Must(t, api.InstallPolicies(t.Context(), filepath.Join(root, "packaging/crd.yaml")))
	s.createServices(t)
	s.createIngresses(t)
	for range previewCount {
		s.addPreview(t)
	}
	return s
}

func (s *site) createServices(t testing.TB) {
	s.services = append([]string{"kernel", "stream"}, s.ingressNames...)
	for _, name := range s.services {
		s.podIPs[name] = []string{s.nextPodIP(), s.nextPodIP(), s.nextPodIP()}
		product.Must(t, s.api.CreateService(t.Context(), name, s.podIPs[name]...))
	}
	s.exposeAsLoadBalancer(t, "kernel", kernelPort, annotations{})
	// The kernel cannot retry a connection, so this annotation moves the Service to the user-space proxy.
	s.exposeAsLoadBalancer(t, "stream", streamPort, annotations{"headgate.io/retry-connect": "true"})
}

func (s *site) createIngresses(t testing.TB) {
	s.createSecret(t, &corev1.Secret{Name: "users", Data: map[string][]byte{"auth": []byte(passwordFile)}})
	for _, name := range s.ingressNames {
		s.createSecret(t, tlsSecret(name, issueCertificate(t, name)))
		ingress := withAnnotations(cluster.Ingress(name, name, cluster.FivePaths()...), featureAnnotations()[name])
		ingress.Spec.TLS = []networkingv1.IngressTLS{{Hosts: []string{name + ".test"}, SecretName: name}}
		product.Must(t, s.api.CreateIngress(t.Context(), ingress))
	}
}

// withAnnotations also turns off the redirect to HTTPS, so that plain HTTP requests reach the pods.
func withAnnotations(ingress *networkingv1.Ingress, extra annotations) *networkingv1.Ingress {
	ingress.Annotations = annotations{"nginx.ingress.kubernetes.io/ssl-redirect": "false"}
	for name, value := range extra {
		ingress.Annotations["nginx.ingress.kubernetes.io/"+name] = value
	}
	return ingress
}

func (s *site) exposeAsLoadBalancer(t testing.TB, name string, port int32, extra annotations) {
	services := s.api.Client.CoreV1().Services(cluster.Namespace)
	class := "headgate.io/load-balancer"
	service, err := services.Get(t.Context(), name, metav1.GetOptions{})
	product.Must(t, err)
	extra["headgate.io/allow-shared-ip"] = "web" // Services with the same value may share an IP address.
	service.Annotations = extra
	service.Spec.Ports[0].Port = port
	service.Spec.Type = corev1.ServiceTypeLoadBalancer
	service.Spec.LoadBalancerClass = &class
	service.Spec.LoadBalancerIP = viplab.Web4().String()
	_, err = services.Update(t.Context(), service, metav1.UpdateOptions{})
	product.Must(t, err)
}

func (s *site) nextPodIP() string {
	const addresses = 50_000 // EndpointIP has only this many
	s.podCount++
	return cluster.EndpointIP(s.podCount % addresses)
}

func (s *site) replacePod(t testing.TB, earlierCalls int) {
	name := s.services[earlierCalls%len(s.services)]
	s.podIPs[name] = append(s.podIPs[name][1:], s.nextPodIP())
	product.Must(t, s.api.SetEndpoints(t.Context(), name, s.podIPs[name]...))
}

func previewName(n int64) string { return fmt.Sprint("preview-", n) }

func (s *site) addPreview(t testing.TB) {
	name := previewName(s.newestPreview.Load() + 1)
	// Clients request /api/... The name is only in the pattern to make it unique.
	pathPattern := "/(" + name + "|api)/(.*)"
	ingress := withAnnotations(cluster.Ingress(name, name, pathPattern), annotations{"use-regex": "true", "rewrite-target": "/$2"})
	ingress.Spec.Rules[0].HTTP.Paths[0].PathType = new(networkingv1.PathTypeImplementationSpecific)
	ingress.Annotations["headgate.io/policies"] = name
	const policy = `"clients": {"deny": ["127.0.0.0/8"]}, "limits": [{"requests": 1000000, "per": "hour"}]`
	product.Must(t, s.api.CreatePolicy(t.Context(), name, policy))
	product.Must(t, s.api.CreateService(t.Context(), name, s.nextPodIP()))
	product.Must(t, s.api.CreateIngress(t.Context(), ingress))
	s.newestPreview.Add(1)
}

func (s *site) replacePreview(t testing.TB, _ int) {
	s.addPreview(t)
	oldest := previewName(s.newestPreview.Load() - previewCount)
	product.Must(t, s.deletePreview(t.Context(), oldest))
}

func (s *site) deletePreview(ctx context.Context, name string) error {
	if err := s.api.DeleteIngress(ctx, name); err != nil {
		return err
	}
	if err := s.api.DeletePolicy(ctx, name); err != nil {
		return err
	}
	sliceName := name + "-1" // the name that CreateService has given to the Service's EndpointSlice
	if err := s.api.Client.DiscoveryV1().EndpointSlices(cluster.Namespace).Delete(ctx, sliceName, metav1.DeleteOptions{}); err != nil {
		return err
	}
	return s.api.Client.CoreV1().Services(cluster.Namespace).Delete(ctx, name, metav1.DeleteOptions{})
}

// addProfile creates an Ingress with a new combination of proxy settings (a "profile"), which makes both gateways reload nginx.
func (s *site) addProfile(t testing.TB, earlierCalls int) {
	ingress := cluster.Ingress(fmt.Sprint("tuned-", earlierCalls), "h0", "/")
	const defaultBuffers = 4
	uniqueBuffers := strconv.Itoa(defaultBuffers + 1 + earlierCalls)
	product.Must(t, s.api.CreateIngress(t.Context(), withAnnotations(ingress, annotations{"proxy-buffers-number": uniqueBuffers})))
}

func (s *site) renewCertificate(t testing.TB, earlierCalls int) *tls.Certificate {
	name := s.ingressNames[earlierCalls%len(s.ingressNames)]
	c := issueCertificate(t, name)
	_, err := s.api.Client.CoreV1().Secrets(cluster.Namespace).Update(t.Context(), tlsSecret(name, c), metav1.UpdateOptions{})
	product.Must(t, err)
	return c
}

func issueCertificate(t testing.TB, name string) *tls.Certificate {
	return testcert.Issue(nil, name, name+".test")
}

func tlsSecret(name string, c *tls.Certificate) *corev1.Secret {
	return &corev1.Secret{
		Name: name, Type: corev1.SecretTypeTLS,
		Data: map[string][]byte{corev1.TLSCertKey: testcert.CertificatePEM(c), corev1.TLSPrivateKeyKey: testcert.KeyPEM(c)},
	}
}

func (s *site) createSecret(t testing.TB, secret *corev1.Secret) {
	_, err := s.api.Client.CoreV1().Secrets(cluster.Namespace).Create(t.Context(), secret, metav1.CreateOptions{})
	product.Must(t, err)
}
