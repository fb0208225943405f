// Package applications_test checks that the default settings suit ordinary applications: pods that pause, clients that are far away,
// streams that are silent, and large uploads. It uses the real timeouts, so it takes over a minute, but hardly any CPU time.
package applications_test

import (
	"os"
	"sync"
	"testing"
	"time"

	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/slowlink"
	"headgate/test/kit/testcert"
)

func TestMain(m *testing.M) { os.Exit(product.Isolate(m.Run, product.Headgate)) }

type scenario struct {
	options
	run func(*site)
}

const (
	sessions          = "sessionPersistence: {type: Cookie}"
	retries           = "retry: {attempts: 2, codes: [503]}"
	podLimits         = `headgate.io/max-requests-per-peer: "20", headgate.io/queue: "10"`
	nginxPrefix       = "nginx.ingress.kubernetes.io/"
	unlimitedBodySize = nginxPrefix + `proxy-body-size: "0"`
	stickyIngress     = nginxPrefix + "affinity: cookie"
)

func scenarios() map[string]scenario {
	const persistentIngress = stickyIngress + ", " + nginxPrefix + "affinity-mode: persistent"
	all := map[string]scenario{
		// A pod stops responding for a while, as in a long garbage collection.
		"pause-balanced":   {options{ingressAnnotations: stickyIngress}, pausedPodKeepsItsSessions},
		"pause-persistent": {options{ingressAnnotations: persistentIngress}, pausedPodKeepsItsSessions},
		"pause-client-ip":  {options{serviceSpec: "sessionAffinity: ClientIP"}, pausedPodKeepsItsSessions},
		"pause-repeated":   {options{}, repeatedPausesCauseNoBackOff},
		"pause-endless":    {options{rule: sessions}, sessionsLeaveAPodThatStaysSilent},

		"silent-plain":       {options{}, silentStreamStaysOpen},
		"silent-own-timeout": {options{policy: "proxy: {idleTimeout: 4s}"}, silentStreamIsCut},
		"silent-ingress":     {options{ingressAnnotations: unlimitedBodySize}, silentStreamIsCut},

		"dropped-headers": {options{}, explainNamesTheSettingForDroppedHeaders},
		"early-headers":   {options{}, headersArriveBeforeTheBody},

		// The pods never respond, and the argument is the expected number of attempts. An HTTPRoute makes one attempt plus its configured
		// retries. An Ingress tries each of the two pods.
		"slow-route":   {options{policy: "proxy: {idleTimeout: 2s}"}, timedOutRequestIsAttempted(1)},
		"slow-retry":   {options{policy: "proxy: {idleTimeout: 2s}", rule: retries}, timedOutRequestIsAttempted(3)},
		"slow-ingress": {options{ingressAnnotations: nginxPrefix + `proxy-read-timeout: "2"`}, timedOutRequestIsAttempted(2)},

		"keepalive": {options{}, idleConnectionIsNotReused},

		"window":         {options{}, largeWindowsAreLimited},
		"window-filters": {options{rule: sessions, serviceAnnotations: `headgate.io/max-requests: "500"`}, uploadGetsALargeWindow},
		"window-ingress": {options{ingressAnnotations: unlimitedBodySize}, uploadGetsALargeWindow},

		// A "large" upload exceeds the gateway's disk space for request bodies. It can succeed only if the gateway streams it to the pod.
		"large-ingress": {options{ingressAnnotations: unlimitedBodySize}, largeUploadGetsStatus(200)},
		"large-filters": {
			options{ingressAnnotations: unlimitedBodySize + ", " + nginxPrefix + `enable-cors: "true"`, serviceAnnotations: podLimits},
			largeUploadGetsStatus(200),
		},
		"large-pod-limits": {options{ingressAnnotations: unlimitedBodySize, serviceAnnotations: podLimits}, largeUploadGetsStatus(200)},
		"large-retry":      {options{rule: retries}, largeUploadGetsStatus(200)},

		// This Ingress keeps the default limit on the body size, so the upload gets 413. stickyIngress only makes the route an Ingress.
		"large-default-size-limit": {options{ingressAnnotations: stickyIngress}, largeUploadGetsStatus(413)},

		// These two routes insist on buffering, so the upload gets 507 (Insufficient Storage).
		"large-annotation": {
			options{ingressAnnotations: unlimitedBodySize + ", " + nginxPrefix + `proxy-request-buffering: "on"`}, largeUploadGetsStatus(507),
		},
		"large-policy": {options{policy: "proxy: {bufferRequests: true}"}, largeUploadGetsStatus(507)},
	}
	for feature, featureOptions := range map[string]options{
		"sessions": {rule: sessions},
		"retries":  {rule: sessions + ", " + retries},
		"limits":   {rule: sessions, serviceAnnotations: podLimits},
		"cache":    {rule: sessions, policy: "cache: {}"},
		"draining": {rule: sessions, drains: true},
	} {
		all["pause-"+feature] = scenario{featureOptions, pausedPodKeepsItsSessions}
		all["distant-"+feature] = scenario{featureOptions, distantClientUploadsAndDownloads}
		all["silent-"+feature] = scenario{featureOptions, silentStreamStaysOpen}
	}
	return all
}

func TestApplications(t *testing.T) {
	needs.OrSkip(t, netns.Isolated(), needs.Root(), needs.Programs("ip"))
	slowlink.Link{RoundTrip: 100 * time.Millisecond, BitsPerSecond: 50e6}.Start(t)
	g := product.NewGateway(t, `listeners: {http: ["0.0.0.0:80"], https: ["0.0.0.0:443"]}
proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 4, bodySpace: 4MiB}`)
	certificate := testcert.Issue(nil, "edge", "*.route.test")
	g.Write("edge.yaml", product.Class("edge"), product.RouteGateway(), product.TLSSecret("tls, namespace: edge", certificate))

	// All objects exist from the start, so no scenario causes a reload.
	sites := map[string]*site{}
	for name, testCase := range scenarios() {
		sites[name] = newSite(t, g, name, testCase.options)
	}
	g.Start()
	g.Settle(t)

	var running sync.WaitGroup // the scenarios mostly wait, so they all run at once
	for name, testCase := range scenarios() {
		running.Go(func() {
			t.Run(name, func(t *testing.T) {
				sites[name].t = t
				testCase.run(sites[name])
			})
		})
	}
	running.Wait()
}
