package longrequests_test

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/markdown"
	"headgate/test/kit/module"
	"headgate/test/kit/product"
)

func keyOf(consumer string) string { return "Authorization: Bearer " + strings.Repeat(consumer, 10) }

func keysSecret(namespace string) string {
	return fmt.Sprintf("{apiVersion: v1, kind: Secret, metadata: {name: keys, namespace: %s}, stringData: {ann: %s, bob: %s, joe: %s}}",
		namespace, strings.Repeat("ann", 10), strings.Repeat("bob", 10), strings.Repeat("joe", 10))
}

// limitKeys must be called before apply.
func (s *site) limitKeys(limits string) {
	s.ingressAnnotations = `headgate.io/policies: keys, nginx.ingress.kubernetes.io/limit-connections: "4"`
	s.Write(s.name+"-policy.yaml", keysSecret(s.name), `{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy,
 metadata: {name: keys, namespace: `+s.name+`},
 spec: {authenticate: [{apiKey: {secret: keys, from: Authorization, claims: {team: a}}}], limits: `+limits+`}}`)
}

// A request is released after its response has been sent, so a client's next request may be quicker.
func (s *site) awaitServed(consumer string) {
	s.t.Helper()
	product.Eventually(s.t, func() error { return s.get(s.ingressURL(), keyOf(consumer)).Expect(http.StatusOK) })
}

func TestTwoLimitsBesideLimitConnections(t *testing.T) {
	t.Parallel()
	s := newSite(t, shared.Get(t))
	s.limitKeys("[{concurrent: 2, by: consumer}, {concurrent: 3, by: team}]")
	// The second round finds the same room only if the first has released its requests in all three limits.
	for round := 1; round <= 2; round++ {
		p := s.startPod("model")
		s.apply("", p)
		ann := s.begin(2, s.ingressURL()+"/hold", keyOf("ann"))
		s.awaitHeld(p, 2)
		refusal := s.expect(http.StatusTooManyRequests, s.ingressURL(), keyOf("ann"))
		if refusal.Header.Get("Retry-After") != "1" || refusal.Header.Get("RateLimit-Limit") != "" {
			t.Errorf("the refusal has the headers %v", refusal.Header)
		}
		s.awaitCount("refusals", 2*round-1, func() int { return s.failures("connection-limited") })
		bob := s.begin(1, s.ingressURL()+"/hold", keyOf("bob"))
		s.awaitHeld(p, 3)
		s.expect(http.StatusTooManyRequests, s.ingressURL(), keyOf("joe"))
		ann.leave()
		p.release()
		s.expectAll(bob, http.StatusOK)
		s.awaitCount("ended requests", 5*round, func() int { return s.metric("requests_total", `namespace="`+s.name+`"`) })
	}
	for _, by := range []string{"sub", "team"} {
		if got := s.metric("limited_total", `by="`+by+`",per="concurrent",policy="`+s.name+`/keys"`); got != 2 {
			t.Errorf("the limit by %s has counted %d refusals, want 2", by, got)
		}
	}
	if text := s.Output("explain", s.ingressURL()+"/", "-H", keyOf("ann")); !strings.Contains(text, "2 concurrent") {
		t.Errorf("explain says:\n%s", text)
	}

	s.limitKeys("[{concurrent: 4, by: consumer}, {concurrent: 9, by: team}]")
	p := s.startPod("model")
	s.apply("", p)
	s.begin(4, s.ingressURL()+"/hold", keyOf("ann"))
	s.awaitHeld(p, 4)
	s.expect(http.StatusServiceUnavailable, s.ingressURL(), keyOf("bob")) // the status of limit-connections
}

func blockAnn(s *site) (*pod, pending) {
	s.limitKeys("[{concurrent: 2, by: consumer}]")
	p := s.startPod("model")
	s.apply("", p)
	held := s.begin(2, s.ingressURL()+"/hold", keyOf("ann"))
	s.awaitHeld(p, 2)
	s.expect(http.StatusTooManyRequests, s.ingressURL(), keyOf("ann"))
	return p, held
}

func TestAReloadKeepsCountingAKey(t *testing.T) {
	t.Parallel()
	s := newSite(t, startGateway(t, ""))
	p, held := blockAnn(s)
	s.reload()
	s.expect(http.StatusTooManyRequests, s.ingressURL(), keyOf("ann"))
	p.release()
	s.expectAll(held, http.StatusOK)
	s.awaitServed("ann")
}

func TestAKilledWorkerLeavesNoKeyBlocked(t *testing.T) {
	t.Parallel()
	s := newSite(t, startGateway(t, ""))
	s.SkipErrorLogCheck = true
	p, _ := blockAnn(s)
	for _, pid := range product.Children(t, s.Status(t).Proxy.MasterPID) {
		product.Must(t, syscall.Kill(pid, syscall.SIGKILL))
	}
	s.awaitHeld(p, 0)
	// This request is refused until a new worker has noticed all deaths.
	product.Eventually(t, func() error {
		return s.HTTPClient().Get(t.Context(), s.ingressURL(), keyOf("ann")).Expect(http.StatusOK)
	})
	s.awaitCount("served requests", 1, func() int { return s.metric("requests_total", `status="200"`) })
	s.begin(2, s.ingressURL()+"/hold", keyOf("ann"))
	s.awaitHeld(p, 2)
	s.expect(http.StatusTooManyRequests, s.ingressURL(), keyOf("ann"))
}

func TestTheExampleOfTheManual(t *testing.T) {
	t.Parallel()
	root, err := module.Root()
	product.Must(t, err)
	blocks, _ := markdown.Split(product.Read(t, filepath.Join(root, "docs/applications/long-requests.md")))
	s := &site{Gateway: product.NewGateway(t, ""), t: t, name: "default"}
	p := s.startPod("model")
	s.Write("example.yaml", blocks[0].Text)
	s.Write("prerequisites.yaml", keysSecret(s.name), product.Service{Name: "model"}.Slice("model-1", p.Address),
		"{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: edge}, spec: {controllerName: headgate.io/ingress}}",
		withPortsOf(s.Gateway, `{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: apps},
 spec: {gatewayClassName: edge, listeners: [{name: http, protocol: HTTP, port: 80}]}}`))
	s.Start()
	if problems := s.Settle(t).Problems; len(problems) > 0 {
		t.Fatalf("the example has problems: %+v", problems)
	}
	const url = "http://model.example.org"
	prompt := httpclient.Request{Method: http.MethodPost, URL: url + "/hold", Header: []string{keyOf("ann")}, Body: strings.Repeat("x", 2<<20)}
	running := s.beginWith(s.HTTPClient(), 2, prompt)
	s.awaitHeld(p, 2)
	waiting := s.begin(2, url, keyOf("ann"))
	s.awaitQueued(2)
	s.expect(http.StatusTooManyRequests, url, keyOf("ann"))
	otherKey := s.begin(1, url, keyOf("bob"))
	s.awaitQueued(3)
	running.leave()
	s.awaitHeld(p, 0)
	s.expectAll(waiting, http.StatusOK)
	s.expectAll(otherKey, http.StatusOK)
}
