package balancing_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/fcgi"
	"sync"
	"testing"

	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// The proxy ejects a hung pod from load balancing only if another pod of the Service responds to the same probe. So an ejection proves
// that the proxy's probe is valid in the backend's protocol.
func TestHungPodsOfOtherProtocols(t *testing.T) {
	t.Parallel()
	const workers, noExtraSettings = 2, ""
	g := startGateway(t, workers, noExtraSettings)
	var wg sync.WaitGroup
	for i, protocol := range []string{"HTTPS", "GRPC", "GRPCS", "FCGI"} {
		wg.Go(func() {
			t.Run(protocol, func(t *testing.T) {
				hung := listen(t) // the kernel accepts its connections, and nobody reads them
				healthy := listen(t)
				go serveProtocol(healthy, protocol, testcert.Issue(nil, "pod", "pod.test"))
				s := g.newSite(t, fmt.Sprint("protocol-", i))
				s.ingressAnnotations = "nginx.ingress.kubernetes.io/backend-protocol: " + protocol
				s.routeToPods("", &pod{address: hung.Addr().String()}, &pod{address: healthy.Addr().String()})
				// Keep sending requests until the error log reports the hung pod.
				product.AwaitText(t, fmt.Sprintf("endpoint %s of %s/web/80 does not respond", hung.Addr(), s.name), func() string {
					c, _ := s.getWithShortTimeout("/")
					_ = c.Close()
					return product.ErrorLogs(g.Dir)
				})
				s.expectEqual("ejections", s.upstreamStat("ejections"), 1)
			})
		})
	}
	wg.Wait()
}

func listen(t *testing.T) net.Listener {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	product.Must(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	return listener
}

func serveProtocol(listener net.Listener, protocol string, certificate *tls.Certificate) {
	server := &http.Server{Handler: http.HandlerFunc(respondOK), TLSConfig: &tls.Config{Certificates: []tls.Certificate{*certificate}}}
	switch protocol {
	case "FCGI":
		_ = fcgi.Serve(listener, server.Handler)
	case "GRPC":
		server.Protocols = &http.Protocols{}
		server.Protocols.SetUnencryptedHTTP2(true)
		_ = server.Serve(listener)
	default: // HTTPS and GRPCS
		_ = server.ServeTLS(listener, "", "")
	}
}

// A stream of server-sent events on an HTTPRoute may be idle for longer than the read timeout, even across an nginx reload. The
// timeout still applies to other responses, and to event streams on an Ingress.
func TestEventStreamsOfHTTPRoutesOutliveTheReadTimeout(t *testing.T) {
	t.Parallel()
	const workers = 2
	s := startGateway(t, workers, "upstreams: {allowLoopback: true, readTimeout: 4s}").newSite(t, "events")
	const events = 2
	sendEvent := make(chan struct{}, events)
	backendPod := s.startPod(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/"+r.URL.RawQuery+"; charset=utf-8")
		_ = http.NewResponseController(w).Flush()
		if r.URL.Path != "/stream" {
			s.hang(w, r)
			return
		}
		for range events {
			s.respondAfter(sendEvent)(w, r)
			_, _ = io.WriteString(w, "data: x\n\n")
			_ = http.NewResponseController(w).Flush()
		}
	})
	_, port, _ := net.SplitHostPort(s.HTTP)
	const gatewayAPIPrefix = "{apiVersion: gateway.networking.k8s.io/v1, "
	s.Write("route.yaml",
		gatewayAPIPrefix+"kind: GatewayClass, metadata: {name: edge}, spec: {controllerName: headgate.io/ingress}}",
		gatewayAPIPrefix+`kind: Gateway, metadata: {name: edge, namespace: events},
 spec: {gatewayClassName: edge, listeners: [{name: http, protocol: HTTP, hostname: route.test, port: `+port+`}]}}`,
		gatewayAPIPrefix+`kind: HTTPRoute, metadata: {name: web, namespace: events},
 spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}}`)
	s.routeToPods("", backendPod)
	startRequest := func(host, path string) *client {
		before := backendPod.requests.Load()
		c := s.newClient()
		c.host = host
		c.send(path, "Accept: text/event-stream")
		s.awaitRequests(backendPod, int(before)+1)
		return c
	}

	// The stream must be idle for longer than the read timeout before each event. To wait that long, the test starts another request whose
	// response stays idle, and waits until the proxy aborts that response (status 0).
	stream := startRequest("route.test", "/stream?event-stream")
	s.expectEqual("another silent response", startRequest("route.test", "/?plain").readStatus(), 0)
	s.reload(t)
	sendEvent <- struct{}{}
	s.expectEqual("a silent event stream of an Ingress", startRequest("events.test", "/?event-stream").readStatus(), 0)
	sendEvent <- struct{}{}
	if status, body := stream.receive(); status != 200 || body != "data: x\n\ndata: x\n\n" {
		t.Errorf("the event stream: %d %q", status, body)
	}
}
