package endtoend

import (
	"crypto/ed25519"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

// fakeVIP simulates a virtual IP address that moves between edge hosts. It is a TCP proxy to the host that currently owns the address.
type fakeVIP struct {
	net.Listener
	mu     sync.Mutex // guards the fields below
	holder string     // address of the owning host; empty if no host is reachable
	open   []net.Conn
}

func newFakeVIP(t *testing.T, holder string) *fakeVIP {
	l, err := net.Listen("tcp", product.FreeAddress(t))
	product.Must(t, err)
	v := &fakeVIP{Listener: l, holder: holder}
	t.Cleanup(func() {
		l.Close()
		v.move("") // closes the open connections
	})
	go func() {
		for {
			in, err := l.Accept()
			if err != nil {
				return
			}
			v.forward(in)
		}
	}()
	return v
}

func (v *fakeVIP) forward(in net.Conn) {
	v.mu.Lock()
	defer v.mu.Unlock()
	out, err := net.Dial("tcp", v.holder)
	if err != nil {
		in.Close()
		return
	}
	v.open = append(v.open, in)
	copyAndClose := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		to.Close()
	}
	go copyAndClose(in, out)
	go copyAndClose(out, in)
}

// move hands the address to another host. It closes the open connections, so that the next webhook call needs a new TLS handshake.
func (v *fakeVIP) move(holder string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, c := range v.open {
		c.Close()
	}
	v.holder, v.open = holder, nil
}

func withAnnotations(manifest string, annotations ...string) string {
	const prefix = "nginx.ingress.kubernetes.io/"
	return strings.Replace(manifest, "namespace: shop}",
		"namespace: shop, annotations: {"+prefix+strings.Join(annotations, ", "+prefix)+"}}", 1)
}

const webhookSite = `
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: edge}, spec: {controller: headgate.io/ingress}}
---
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop}, spec: {ports: [{name: http, port: 80}]}}
---
{apiVersion: v1, kind: Secret, metadata: {name: users, namespace: shop}, stringData: {auth: "ann:{PLAIN}word"}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: edge}, spec: {controllerName: headgate.io/ingress}}
---
`

// ingressWithInvalidRegex has a path whose character range is reversed.
const ingressWithInvalidRegex = `
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: regex, namespace: shop, annotations: {nginx.ingress.kubernetes.io/use-regex: 'true'}}
spec:
  ingressClassName: edge
  rules:
  - host: regex.test
    http:
      paths:
      - {path: "/[z-a]", pathType: ImplementationSpecific, backend: {service: {name: web, port: {name: http}}}}
`

// outOfTime matches kubectl's output if the webhook has missed the API server's limit of 5 s, which can happen on a busy test machine. The
// tests of component/webhook cover that limit, on a fake clock.
var outOfTime = regexp.MustCompile(`failed calling webhook.*(deadline exceeded|Client\.Timeout)|the edge host is busy`)

func startJWKSServer(t *testing.T) (url string, caPEM []byte) {
	public, _, err := ed25519.GenerateKey(nil)
	product.Must(t, err)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = fmt.Fprintf(w, `{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": %q}]}`, base64.RawURLEncoding.EncodeToString(public))
	}))
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError) // handshakes fail on purpose
	server.StartTLS()
	t.Cleanup(server.Close)
	return server.URL + "/keys", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
}

// Expected outputs are regular expressions.
func TestTheWebhookWithKubectl(t *testing.T) {
	t.Parallel()
	needs.OrSkip(t, needs.Programs("kubectl"))
	cluster := apiserver.Start(t)
	cluster.InstallGatewayAPI(t, apiserver.Standard, "gatewayclasses", "gateways", "httproutes", "referencegrants")
	invalidIngress := func(name string) string {
		return withAnnotations(ingress(name, name+".test", ""), "whitelist-source-range: nonsense")
	}
	cluster.Apply(t, webhookSite+invalidIngress("old")) // "old" is created before the webhook exists

	cache := t.TempDir()
	run := func(stdin string, argv ...string) string {
		cmd := exec.Command(argv[0], slices.Concat(argv[1:], []string{"--kubeconfig", cluster.KubeconfigPath})...)
		cmd.Stdin, cmd.Env = strings.NewReader(stdin), product.Environment()
		out, err := cmd.CombinedOutput()
		if err != nil {
			return string(out) + err.Error()
		}
		return string(out)
	}
	kubectl := func(stdin string, args ...string) string {
		return run(stdin, append([]string{"kubectl", "--cache-dir", cache}, args...)...)
	}
	// apply returns the output of "kubectl apply". If the webhook has run out of time, the output has no verdict. apply then deletes what may
	// have been stored, and submits the manifest again.
	// kubectl reads input that begins with "{" as JSON. So the test puts "---\n" in front of YAML that begins that way.
	apply := func(manifest string) (output string) {
		t.Helper()
		product.Eventually(t, func() error {
			output = kubectl(manifest, "apply", "--validate=false", "-f", "-")
			if !outOfTime.MatchString(output) {
				return nil
			}
			kubectl(manifest, "delete", "--ignore-not-found", "-f", "-")
			return errors.New(output)
		})
		return output
	}
	runHeadgate := func(args ...string) string {
		return run("", slices.Concat([]string{product.Binary()}, args, []string{"--config", "/dev/null", "--set", "namespaces=shop"})...)
	}
	checkOutput := func(got, want string) error {
		if !regexp.MustCompile("(?s)" + want).MatchString(got) {
			return fmt.Errorf("got %q, want %s", got, want)
		}
		return nil
	}
	expect := func(got, want string) {
		t.Helper()
		if err := checkOutput(got, want); err != nil {
			t.Error(err)
		}
	}

	// Give the hosts minimal permissions: the roles for a single namespace.
	webhookAddresses := []string{product.FreeAddress(t), product.FreeAddress(t)}
	roles, err := exec.Command(product.Binary(), "rbac", "--gateway-api", "--config", "/dev/null", "--namespaces", "shop", "--set",
		"webhook.listen="+webhookAddresses[0]).Output()
	product.Must(t, err)
	crd, err := exec.Command(product.Binary(), "crd").Output()
	product.Must(t, err)
	cluster.Apply(t, string(roles)+"---\n"+string(crd))
	cluster.AwaitResource(t, "headgate.io/v1alpha1", "edgepolicies")
	kubeconfig := cluster.ServiceAccountKubeconfig(t, "headgate-system", "headgate")
	var hosts []*gateway
	port := func(address string) string { return address[strings.LastIndex(address, ":")+1:] }
	httpPort, httpsPort := port(product.FreeAddress(t)), port(product.FreeAddress(t))
	for i, listen := range webhookAddresses {
		ip := fmt.Sprintf("127.0.0.%d", i+1)
		hosts = append(hosts, startGateway(t, kubeconfig, "namespaces: [shop]", fmt.Sprintf("webhook: {listen: %q}", listen),
			fmt.Sprintf("listeners: {http: [%q], https: [%q]}", ip+":"+httpPort, ip+":"+httpsPort)))
	}

	// With failurePolicy Fail, an unreachable webhook would block every change. So `webhook install` registers it with Ignore until the API
	// server can reach it, even if Fail was requested.
	sharedAddress := newFakeVIP(t, "")
	expect(runHeadgate("webhook", "status"), `not registered.*exit status 1$`)
	expect(runHeadgate("webhook", "install", "--address", sharedAddress.Addr().String(), "--failure-policy", "Fail", "--wait", "0s"),
		`failurePolicy Ignore.*gets no answer.*exit status 1$`)
	sharedAddress.move(webhookAddresses[0])
	expect(runHeadgate("webhook", "install", "--failure-policy", "Fail", "--wait", "1m"),
		`failurePolicy Fail.*the API server can reach the webhook\n$`)

	expect(apply(ingress("web", "shop.test", "")), `^ingress\S+ created\n$`)
	expect(apply(invalidIngress("new")), `denied the request: InvalidAnnotation: annotation \S+whitelist-source-range.*exit status 1$`)
	// expectDryRun submits a manifest as a server-side dry run, until the output matches. It must retry, because the host may not yet have
	// seen the objects that the test has just created. A dry run stores nothing, so it can be repeated.
	expectDryRun := func(manifest, want string) {
		t.Helper()
		product.Eventually(t, func() error {
			return checkOutput(kubectl("---\n"+manifest, "create", "--validate=false", "--dry-run=server", "-f", "-"), want)
		})
	}
	const acceptedWithoutWarning = `^\S+ created \(server dry run\)\n$`
	// A missing Secret is only a warning, because it may be created later.
	expectDryRun(ingress("later", "later.test", "later"), `^Warning: SecretNotFound: .*dry run\)\n$`)
	expectDryRun(withAnnotations(ingress("auth", "auth.test", ""), "auth-type: basic", "auth-secret: users"), acceptedWithoutWarning)
	expectDryRun(withAnnotations(ingress("tls", "tls.test", ""), "ssl-ciphers: NO-SUCH-CIPHER"), `denied the request: ConfigRejected: `)
	expectDryRun(withAnnotations(ingress("peer", "peer.test", ""), "proxy-buffering: 'on'", "proxy-buffer-size: 16k"),
		acceptedWithoutWarning)
	expectDryRun(ingressWithInvalidRegex, `denied the request: InvalidRegex: `)
	ofOtherClass := strings.Replace(invalidIngress("theirs"), "ingressClassName: edge", "ingressClassName: other", 1)
	expectDryRun(ofOtherClass, acceptedWithoutWarning)
	// The Ingress "web" already has this host and path.
	expectDryRun(ingress("zz", "shop.test", ""), `denied the request: PathConflict: .* belongs to Ingress shop/web`)
	// An Ingress that was invalid before the webhook existed can still be edited, with a warning.
	// Each attempt sets another value, so that it is a real edit even if an attempt without a verdict was stored.
	attempt := 0
	product.Eventually(t, func() error {
		attempt++
		output := kubectl("", "-n", "shop", "label", "--overwrite", "ingress", "old", fmt.Sprint("team=shop-", attempt))
		if outOfTime.MatchString(output) {
			return errors.New(output)
		}
		expect(output, `^Warning: InvalidAnnotation: .*labeled\n$`)
		return nil
	})
	gatewayOnPort := func(port string) string {
		return "{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge, namespace: shop}, " +
			"spec: {gatewayClassName: edge, listeners: [{name: web, protocol: HTTP, hostname: '*.shop.test', port: " + port + "}]}}"
	}
	expectDryRun(gatewayOnPort(port(webhookAddresses[0])), `denied the request: PortConflict: .*webhook\.listen`)
	expect(apply("---\n"+gatewayOnPort(httpPort)), `created\n$`)
	expectDryRun("{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: web, namespace: shop}, "+
		"spec: {parentRefs: [{name: edge}], hostnames: [other.test]}}", `denied the request: NoMatchingListenerHostname: `)

	policy := func(spec string) string {
		return "{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {name: api, namespace: shop}, spec: {" + spec + "}}"
	}
	expectDryRun(policy("clients: {alow: [192.0.2.1]}"), `denied the request: InvalidPolicy: spec\.clients\.alow: the field is unknown`)
	expectDryRun(policy("authenticate: [{basic: {secret: users}}]"), acceptedWithoutWarning)
	expectDryRun(policy("authenticate: [{basic: {secret: later}}]"), `^Warning: SecretNotFound: .*dry run\)\n$`)
	jwksURL, providerCA := startJWKSServer(t)
	expectJWTPolicyStatus := func(extraFields, want string) {
		t.Helper()
		expect(
			apply("---\n"+policy(fmt.Sprintf("authenticate: [{jwt: {issuer: id, audiences: [shop], jwksURL: %q%s}}]", jwksURL, extraFields))),
			`(created|configured)\n$`)
		product.Eventually(t, func() error { return checkOutput(kubectl("", "-n", "shop", "get", "edgepolicies"), want) })
	}
	// Without the provider's CA, the keys cannot be fetched, so the columns READY and PROVIDER are False. They become True once the policy's
	// field "ca" names a ConfigMap with that CA. The ConfigMap is called "ca" too.
	expectJWTPolicyStatus("", `^NAME +READY +ACCEPTED +RESOLVED +PROVIDER +USERS +AGE\napi +False +True +True +False +0 `)
	cluster.Apply(t,
		fmt.Sprintf("---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: ca, namespace: shop}, data: {ca.crt: %q}}", providerCA))
	expectJWTPolicyStatus(", ca: ca", `api +True +True +True +True +0 `)

	// An edit that closes a route is stored, because an administrator may need it, but kubectl shows the route.
	expect(apply("---\n"+policy("proxy: {maxBodySize: 1MiB}")), `configured\n$`)
	expect(apply(strings.Replace(ingress("guarded", "guarded.test", ""), "namespace: shop}",
		"namespace: shop, annotations: {headgate.io/policies: api}}", 1)), `created\n$`)
	expectPolicyEdit := func(spec, want string) {
		t.Helper()
		product.Eventually(t, func() error {
			return checkOutput(kubectl("---\n"+policy(spec), "replace", "--validate=false", "--dry-run=server", "-f", "-"), want)
		})
	}
	expectPolicyEdit("authenticate: [{basic: {secret: later}}]",
		`Warning: this change closes guarded\.test/ of Ingress shop/guarded: .*dry run\)\n$`)
	expectPolicyEdit("proxy: {maxBodySize: 2MiB}", `^\S+ replaced \(server dry run\)\n$`)

	product.Eventually(t, func() error {
		metrics := hosts[0].Scrape(t.Context())
		if metrics.Err != nil {
			return metrics.Err
		}
		return checkOutput(metrics.Body, `\nheadgate_webhook_ready 1\n.*headgate_webhook_reviews_total\{outcome="refused"\} [1-9]`)
	})

	const webhookWorks = `failurePolicy Fail.*the API server can reach the webhook\n$`
	sharedAddress.move(webhookAddresses[1])
	expect(runHeadgate("webhook", "status", "--wait", "1m"), webhookWorks)
	webhookURL := func() string {
		return kubectl("", "get", "validatingwebhookconfiguration", "headgate-webhook", "-o", "jsonpath={.webhooks[0].clientConfig.url}")
	}
	oldURL := webhookURL()
	expect(runHeadgate("webhook", "rotate", "--wait", "0s"), webhookWorks)
	if after := webhookURL(); after == oldURL {
		t.Errorf("the URL is still %s", after)
	}
	hosts[0].Stop()
	hosts[0].Start()
	sharedAddress.move(webhookAddresses[0])
	expect(runHeadgate("webhook", "status", "--wait", "1m"), webhookWorks)
	expect(apply(invalidIngress("new")), `denied the request: InvalidAnnotation: `)
	// The last segment of the webhook's URL is a secret path, which the hosts must never log.
	oldSecret := oldURL[strings.LastIndex(oldURL, "/")+1:]
	for _, h := range hosts {
		if strings.Contains(h.Log.String(), oldSecret) {
			t.Error("the log has the secret path")
		}
	}

	// Even with failurePolicy Fail and no reachable host, objects can be deleted and the webhook can be uninstalled.
	sharedAddress.move("")
	expect(runHeadgate("webhook", "status"), `failed calling webhook.*/\[redacted\].*exit status 1$`)
	expect(kubectl("", "-n", "shop", "delete", "ingress", "old", "--wait=false"), `deleted[^\n]*\n$`)
	expect(runHeadgate("webhook", "uninstall"), `not registered any more\n$`)

	sharedAddress.move(webhookAddresses[1])
	expect(apply(runHeadgate("webhook", "install", "--print", "--address", sharedAddress.Addr().String())),
		`^secret\S+ created\nvalidating\S+ created\n$`)
	expect(runHeadgate("webhook", "status", "--wait", "1m"), `failurePolicy Ignore.*the API server can reach the webhook\n$`)

	expect(runHeadgate("webhook", "install", "--failure-policy", "Fail", "--wait", "1m"), webhookWorks)
	expect(runHeadgate("webhook", "install", "--address", newFakeVIP(t, "").Addr().String(), "--wait", "0s"),
		`failurePolicy Ignore.*exit status 1$`)
}
