package acceptance

import (
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"headgate/bench/load"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// podGroup is a Service whose pods listen on one port of 10.244.9.11, 10.244.9.12 and so on. The tests count requests and measure no time:
// a busy pod is one that never responds.
type podGroup struct {
	t         *testing.T
	name      string
	addresses []string
	counts    []atomic.Int64 // of the requests for /work, by pod
	held      chan struct{}  // receives a value whenever a pod begins to hold a request
}

// podBehavior responds to a request for /work, and reports whether it has done so. If not, the pod holds the request.
type podBehavior func(http.ResponseWriter) bool

func works(http.ResponseWriter) bool { return true }

func isBusy(http.ResponseWriter) bool { return false }

func failsWith(status int) podBehavior {
	return func(w http.ResponseWriter) bool {
		w.WriteHeader(status)
		return true
	}
}

// endsCallWith sends a gRPC status. name is "Grpc-Status", or the same with http.TrailerPrefix.
func endsCallWith(name, status string) podBehavior {
	return func(w http.ResponseWriter) bool {
		w.Header().Set("Content-Type", "application/grpc")
		w.Header().Set(name, status)
		_ = http.NewResponseController(w).Flush() // With "Content-Length: 0", the client could leave before the trailer has arrived.
		return true
	}
}

func startPodGroup(t *testing.T, name string, behaviors ...podBehavior) *podGroup {
	t.Helper()
	p := &podGroup{t: t, name: name, counts: make([]atomic.Int64, len(behaviors)), held: make(chan struct{})}
	_, port, _ := net.SplitHostPort(product.FreeAddress(t))
	for i, respond := range behaviors {
		address := fmt.Sprintf("10.244.9.%d:%s", 11+i, port)
		listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", address)
		product.Must(t, err)
		server := &http.Server{Protocols: new(http.Protocols), Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/socket":
				if conn, err := load.AcceptUpgrade(w); err == nil {
					<-t.Context().Done()
					_ = conn.Close()
				}
			case "/work":
				if p.counts[i].Add(1); !respond(w) {
					p.held <- struct{}{}
					<-t.Context().Done()
				}
			}
		})}
		server.Protocols.SetHTTP1(true)
		server.Protocols.SetUnencryptedHTTP2(true)
		go func() { _ = server.Serve(listener) }()
		t.Cleanup(func() { _ = server.Close() })
		p.addresses = append(p.addresses, address)
	}
	return p
}

// ingress returns an Ingress for the hostname NAME.test. Each pair is the name of an annotation of ingress-nginx, and its value.
func (p *podGroup) ingress(pairs ...string) string {
	var entries []string
	for i := 0; i < len(pairs); i += 2 {
		entries = append(entries, fmt.Sprintf("nginx.ingress.kubernetes.io/%s: %q", pairs[i], pairs[i+1]))
	}
	return fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %[1]s, annotations: {%[2]s}},
 spec: {ingressClassName: headgate, rules: [{host: %[1]s.test, http: {paths: [{path: /, pathType: Prefix,
 backend: {service: {name: %[1]s, port: {number: 80}}}}]}}]}}`, p.name, strings.Join(entries, ", "))
}

func (p *podGroup) service(annotations string) string {
	return product.Service{Name: p.name, Annotations: annotations}.At(p.addresses...)
}

// send sends requests to the gateways in turn. Each begins once the previous one is being held or has left its pod's backlog. It returns
// how many have not ended with status 200, apart from the held ones.
func (p *podGroup) send(count int, gateways ...*product.Gateway) (failed int) {
	var masters []int
	for _, g := range gateways {
		masters = append(masters, g.Status(p.t).Proxy.MasterPID)
	}
	for i := range count {
		ended := make(chan httpclient.Response, 1)
		client := gateways[i%len(gateways)].HTTPClient()
		go func() { ended <- client.Get(p.t.Context(), "http://"+p.name+".test/work") }()
		select {
		case response := <-ended:
			if response.Status != http.StatusOK {
				failed++
			}
		case <-p.held:
		}
		product.AwaitIdleWorkers(p.t, masters[i%len(masters)])
	}
	return failed
}

func (p *podGroup) expectCount(pod int, lowest, highest int64) {
	p.t.Helper()
	if got := p.counts[pod].Load(); got < lowest || got > highest {
		p.t.Errorf("%s: pod %d has got %d requests, want %d to %d", p.name, pod, got, lowest, highest)
	}
}

func startWith(t *testing.T, settings string, manifests ...string) *product.Gateway {
	t.Helper()
	g := product.NewGateway(t, settings)
	g.Write("all.yaml", append(manifests, product.Class("headgate"))...)
	g.Start()
	g.Settle(t)
	return g
}

// In all cases, the first pod is the odd one among four, so its share of 160 requests is 40. Each of the two workers has its own place in
// the round, which allows an error of 2.
func TestTheShareOfAnOddPod(t *testing.T) {
	t.Parallel()
	const requests = 160
	type bounds struct{ lowest, highest int64 }
	anEighth, itsShare, atMostItsShare, extraTurns := bounds{4, 8}, bounds{38, 42}, bounds{1, 42}, bounds{50, 62}
	grpc := []string{"backend-protocol", "GRPC"}
	const grpcTrailer = http.TrailerPrefix + "Grpc-Status"
	cases := []struct {
		name               string
		odd, others        podBehavior
		service            string
		ingress            []string
		want               bounds
		hidesFailedRequest bool
	}{
		{name: "busy", odd: isBusy, others: works, want: anEighth},
		{name: "idle", odd: works, others: isBusy, want: extraTurns},
		{name: "strict-service", odd: isBusy, others: works, service: "headgate.io/load-balance: round_robin", want: itsShare},
		{name: "strict-ingress", odd: isBusy, others: works, ingress: []string{"load-balance", "round_robin"}, want: itsShare},
		{
			name: "adaptive-ingress", odd: isBusy, others: works, want: anEighth,
			service: "headgate.io/load-balance: round_robin", ingress: []string{"load-balance", "adaptive"},
		},
		{name: "sessions", odd: isBusy, others: works, ingress: []string{"affinity", "cookie", "affinity-mode", "persistent"}, want: itsShare},
		{name: "limited", odd: isBusy, others: works, service: `headgate.io/max-requests-per-peer: "100"`, want: anEighth},
		{name: "status-500", odd: failsWith(http.StatusInternalServerError), others: isBusy, want: bounds{38, 43}},
		{name: "status-429", odd: failsWith(http.StatusTooManyRequests), others: isBusy, want: bounds{38, 43}},
		{name: "grpc-ok", odd: endsCallWith(grpcTrailer, "0"), others: isBusy, ingress: grpc, want: extraTurns},
		{name: "grpc-header", odd: endsCallWith("Grpc-Status", "14"), others: isBusy, ingress: grpc, want: bounds{38, 43}},
		{name: "grpc-trailer", odd: endsCallWith(grpcTrailer, "13"), others: isBusy, ingress: grpc, want: bounds{38, 43}},
		{
			name: "retried", odd: failsWith(http.StatusServiceUnavailable), others: works, want: bounds{4, 10}, hidesFailedRequest: true,
			service: `headgate.io/retry-budget: "off"`, ingress: []string{"proxy-next-upstream", "http_503"},
		},
		{
			name: "least-conn", odd: failsWith(http.StatusInternalServerError), others: isBusy, want: atMostItsShare,
			service: "headgate.io/load-balance: least_conn",
		},
		{
			name: "least-conn-retried", odd: failsWith(http.StatusServiceUnavailable), others: isBusy, want: bounds{1, 56}, hidesFailedRequest: true,
			service: `headgate.io/load-balance: least_conn, headgate.io/retry-budget: "off"`, ingress: []string{"proxy-next-upstream", "http_503"},
		},
	}
	var groups []*podGroup
	var manifests []string
	for _, c := range cases {
		pods := startPodGroup(t, c.name, c.odd, c.others, c.others, c.others)
		groups = append(groups, pods)
		manifests = append(manifests, pods.service(c.service), pods.ingress(c.ingress...))
	}
	g := startWith(t, "proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 2, workerConnections: 8192}", manifests...)
	for i, c := range cases {
		if failed := groups[i].send(requests, g); c.hidesFailedRequest && failed > 0 {
			t.Errorf("%s: %d requests have failed", c.name, failed)
		}
		groups[i].expectCount(0, c.want.lowest, c.want.highest)
	}
}

// least_conn would send every request to the new pod, until it had as many as the others have WebSockets.
func TestIdleWebSocketsDoNotFloodANewPod(t *testing.T) {
	t.Parallel()
	pods := startPodGroup(t, "chat", works, works, works)
	g := startWith(t, "", product.Service{Name: "chat"}.At(pods.addresses[:2]...), pods.ingress())
	for range 100 {
		request := httpclient.Request{URL: "http://chat.test/socket", Header: []string{"Connection: Upgrade", "Upgrade: websocket"}}
		if socket := g.HTTPClient().Open(t, request); socket.StatusCode != http.StatusSwitchingProtocols {
			t.Fatalf("a WebSocket got %s", socket.Status)
		}
	}
	g.Write("all.yaml", product.Class("headgate"), pods.service(""), pods.ingress())
	g.Settle(t)
	pods.send(60, g)
	pods.expectCount(2, 18, 22)
}

// Without metrics and ejections, only the balancer needs Lua at the end of a request.
func TestScalingAServiceNeverReloads(t *testing.T) {
	t.Parallel()
	pods := startPodGroup(t, "web", isBusy, works, works, works)
	g := startWith(t, "metrics: {listen: \"\", requests: false}\nupstreams: {eject: false}",
		product.Service{Name: "web"}.At(), pods.ingress())
	conf := g.NginxConf()
	for _, count := range []int{1, 2, 0, 4} {
		g.Write("all.yaml", product.Class("headgate"), product.Service{Name: "web"}.At(pods.addresses[:count]...), pods.ingress())
		if g.Settle(t); g.NginxConf() != conf {
			t.Fatalf("nginx.conf has changed with %d pods", count)
		}
	}
	pods.send(160, g)
	pods.expectCount(0, 4, 8)
}

// The workers of a host share one estimate, which survives a reload. Each host has its own.
func TestManyWorkersOnTwoHostsAvoidABusyPod(t *testing.T) {
	t.Parallel()
	pods := startPodGroup(t, "web", isBusy, works, works, works)
	const proxyWith = "proxy: {mode: managed, stopWithDaemon: true, workerProcesses: %d}"
	first := startWith(t, fmt.Sprintf(proxyWith, 32), pods.service(""), pods.ingress())
	second := startWith(t, fmt.Sprintf(proxyWith, 1), pods.service(""), pods.ingress())
	// A pod takes extra turns only with credit from its own. Without any, the result would depend on the order of the workers' first turns.
	for range 256 {
		for _, g := range []*product.Gateway{first, second} {
			if response := g.HTTPClient().Get(t.Context(), "http://web.test/"); response.Status != http.StatusOK {
				t.Fatalf("an idle pod has answered %v", response)
			}
		}
	}
	// Each worker has its own place in the round, so 16 to 64 of these turns are the busy pod's, and it keeps every eighth. With an estimate
	// in each worker, it would get about 30.
	pods.send(160, first)
	pods.expectCount(0, 2, 8)
	fromFirst := pods.counts[0].Load()
	pods.send(160, second)
	pods.expectCount(0, fromFirst+5, fromFirst+6)

	// Right after a turn that it has kept, the pod loses the next seven. With a new estimate, it would keep the first of them.
	before := pods.counts[0].Load()
	for pods.counts[0].Load() == before {
		pods.send(1, second)
	}
	oldConf := second.NginxConf()
	second.Configure(fmt.Sprintf(proxyWith, 1) + "\nclientBodyTimeout: 47s")
	second.Output("reload")
	if second.Settle(t); second.NginxConf() == oldConf {
		t.Fatal("nginx was not reloaded")
	}
	pods.send(6*4, second)
	pods.expectCount(0, before+1, before+1)
}

// A NodePort has the weight of the pods on its node. Here the first two nodes have one pod each, and the third has four.
func TestNodePortsKeepTheirWeights(t *testing.T) {
	t.Parallel()
	idle, busy := startPodGroup(t, "idle", works, works, works), startPodGroup(t, "busy", isBusy, works, works)
	var manifests []string
	for i := range 3 {
		manifests = append(manifests, fmt.Sprintf(`{apiVersion: v1, kind: Node, metadata: {name: node%d},
 status: {addresses: [{type: InternalIP, address: 10.244.9.%d}], conditions: [{type: Ready, status: "True"}]}}`, i, 11+i))
	}
	var endpoints []string
	for pod, node := range []int{0, 1, 2, 2, 2, 2} {
		endpoints = append(endpoints, fmt.Sprintf("{addresses: [10.245.%d.%d], nodeName: node%[1]d}", node, 10+pod))
	}
	for _, nodes := range []*podGroup{idle, busy} {
		_, port, _ := net.SplitHostPort(nodes.addresses[0])
		manifests = append(manifests, nodes.ingress(), fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {name: %[1]s},
 spec: {type: NodePort, externalTrafficPolicy: Local, ports: [{port: 80, nodePort: %[2]s}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: %[1]s, labels: {kubernetes.io/service-name: %[1]s}},
 addressType: IPv4, ports: [{port: 8080}], endpoints: [%[3]s]}`, nodes.name, port, strings.Join(endpoints, ", ")))
	}
	g := startWith(t, "reach: {mode: nodeport}", manifests...)
	idle.send(240, g)
	idle.expectCount(0, 38, 42)
	idle.expectCount(2, 156, 164)
	busy.send(240, g)
	busy.expectCount(0, 4, 8)
}

// A mirror's copies are not part of the estimate, so they take plain turns.
func TestMirroredRequestsTakeTurns(t *testing.T) {
	t.Parallel()
	main, shadow := startPodGroup(t, "web", isBusy, works, works, works), startPodGroup(t, "shadow", works, works)
	g := startWith(t, "", main.service(""), shadow.service(""),
		main.ingress("mirror-target", "http://shadow.default.svc.cluster.local$request_uri"))
	main.send(160, g)
	main.expectCount(0, 4, 8)
	product.Until(t, "all copies have arrived", func() bool { return shadow.counts[0].Load()+shadow.counts[1].Load() == 160 })
	shadow.expectCount(0, 78, 82)
}
