package chaos

import (
	"net/http"
	"strings"
	"time"

	"headgate/api/admin"
	"headgate/test/kit/moment"
	"headgate/test/kit/product"
	"headgate/vip/grade"
)

// This file has the scenarios in which the daemon cannot read all of the cluster, or can read it only late.

func reports(text string) func(admin.Status) bool {
	return func(s admin.Status) bool { return strings.Contains(strings.Join(s.Degraded(), "\n"), text) }
}

// testRestartBesideUnreadSecret restarts the daemon while the API server does not answer for the Secret of a protected site.
func testRestartBesideUnreadSecret(env *environment) {
	const protected = `---
{apiVersion: v1, kind: Secret, metadata: {name: users}, stringData: {auth: "ann:{PLAIN}secret"}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: protected
  annotations: {nginx.ingress.kubernetes.io/auth-type: basic, nginx.ingress.kubernetes.io/auth-secret: users}
spec:
  ingressClassName: headgate
  rules: [{host: protected.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: own, port: {number: 80}}}}]}}]
`
	const url = "http://ann:secret@protected.test/"
	service := product.Service{Name: "own"}
	env.cluster.Apply(env.t, service.At(backendA)+protected)
	env.awaitServed(target{url, "a"})
	clients := env.startLoad(target{url, "a"})
	env.api.setRejected("metadata.name=users")
	env.Kill()
	env.startDaemon()
	if s := env.Await(env.t, "the wait is reported", reports("send Secret default/users")); s.Grade.Grade != grade.Stale {
		env.t.Errorf("the waiting host is graded %s", s.Grade)
	}
	clients.awaitRequests(100)
	clients.stopAndCheck()

	env.cluster.Apply(env.t, service.At(backendF))
	env.awaitServed(target{url, "f"})
	env.awaitStatusCode("http://protected.test/", http.StatusUnauthorized)
	env.api.setRejected("")
	env.Await(env.t, "the Secret is read", isHealthy)
	env.awaitServed(target{url, "f"})
	env.cluster.Delete(env.t, protected)
}

// testOneResourceThrottled imitates a watch cache that one undecodable Secret has broken. The API server stays ready.
func testOneResourceThrottled(env *environment) {
	clients := env.startDefaultLoad()
	env.api.setRejected("/secrets")
	env.api.endRejectedWatches()
	s := env.Await(env.t, "the resource is named", reports("cannot watch secrets (status 429)"))
	if s.Grade.Grade != grade.Current {
		env.t.Errorf("the host is graded %s, which would move its VIPs", s.Grade)
	}
	env.api.setRejected("")
	env.Await(env.t, "the condition has ended", func(s admin.Status) bool { return len(s.Degraded()) == 0 })
	clients.stopAndCheck()
}

// testAPIServerReturnsLate starts the daemon before the API server, as after a power cut. After 30 s of refused connections, client-go
// pauses for 25 s or more between its attempts.
func testAPIServerReturnsLate(env *environment) {
	throughProxy := product.Read(env.t, env.kubeconfig)
	env.replaceKubeconfig(product.Read(env.t, env.cluster.ServiceAccountKubeconfig(env.t, "headgate-system", "headgate")))
	env.cluster.Kill(env.t)
	env.Kill()
	env.startDaemon()
	pause(30 * time.Second)
	env.cluster.Resume(env.t)
	returned := moment.Now()
	env.Await(env.t, "the cluster is read", isHealthy)
	took := moment.Now().Since(returned).Round(time.Millisecond)
	env.t.Logf("the host is current %v after the API server's return, not counting waits for a CPU", took)
	if took > 5*time.Second {
		env.t.Error("that must not take more than 5 s")
	}
	logOffset := env.logOffset()
	env.replaceKubeconfig(throughProxy)
	env.awaitNewKubeconfig(logOffset)
	env.awaitIngressStatus()
}
