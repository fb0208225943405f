package rented

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/labhost"
	"headgate/test/kit/product"
)

// startCluster creates what the page expects. As with k3s, the administrator's kubeconfig has a loopback address.
func (l *lab) startCluster(t *testing.T) {
	l.api = apiserver.Start(t)
	l.api.Relay(t, listen(t, l.nodes[0].Host, "192.168.1.11:6443"))
	l.api.Relay(t, listen(t, l.workstation.Host, strings.TrimPrefix(l.api.URL, "https://")))
	l.api.InstallGatewayAPI(t, apiserver.Standard, "gatewayclasses", "gateways", "httproutes", "referencegrants")
	l.api.Apply(t, `{apiVersion: v1, kind: Namespace, metadata: {name: shop}}`)
	l.api.Apply(t, `
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {namespace: default, name: kubernetes}
addressType: IPv4
ports: [{name: https, port: 6443}]
endpoints: [{addresses: [192.168.1.11]}]
---
apiVersion: v1
kind: Service
metadata: {namespace: shop, name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {namespace: shop, name: single}
spec: {selector: {node: node1}, ports: [{port: 80, targetPort: 8080}]}`)
	for i, node := range l.nodes {
		l.addNode(t, node, i+1)
		l.addPod(t, node, i+1)
	}
	l.workstation.run(t, "mkdir .kube; cp "+l.api.KubeconfigPath+" .kube/config; touch headgate_1_amd64.deb")
}

// addNode sets up node 1 or 2 as flannel does.
func (l *lab) addNode(t *testing.T, node *machine, number int) {
	node.run(t, fmt.Sprintf(`own=%d other=%d
		sysctl -qw net.ipv4.ip_forward=1
		ip link add flannel.1 address 02:42:00:00:00:0$own mtu 1450 up type vxlan id 1 dstport 8472 local 192.168.1.1$own nolearning
		ip address add 10.42.$own.0/32 dev flannel.1
		ip route add 10.42.$other.0/24 via 10.42.$other.0 dev flannel.1 onlink
		ip neighbour add 10.42.$other.0 dev flannel.1 lladdr 02:42:00:00:00:0$other
		bridge fdb add 02:42:00:00:00:0$other dev flannel.1 dst 192.168.1.1$other
		nft -f - <<END
table ip flannel {
	chain outbound {
		type nat hook postrouting priority srcnat
		ip saddr 10.42.0.0/16 ip daddr != 10.42.0.0/16 masquerade
		ip saddr != 10.42.0.0/16 ip daddr 10.42.$other.0/24 masquerade
	}
}
END`, number, 3-number))
	l.api.Apply(t, fmt.Sprintf(`
apiVersion: v1
kind: Node
metadata:
  name: node%[1]d
  annotations:
    flannel.alpha.coreos.com/backend-type: vxlan
    flannel.alpha.coreos.com/backend-data: '{"VNI": 1, "VtepMAC": "02:42:00:00:00:0%[1]d"}'
    flannel.alpha.coreos.com/public-ip: 192.168.1.1%[1]d
    flannel.alpha.coreos.com/kube-subnet-manager: "true"
spec: {podCIDR: 10.42.%[1]d.0/24}`, number))
	status := fmt.Appendf(nil, `{"status": {"addresses": [{"type": "InternalIP", "address": "192.168.1.1%d"}],
		"conditions": [{"type": "Ready", "status": "True"}]}}`, number)
	_, err := l.api.Client.CoreV1().Nodes().Patch(t.Context(), node.Name, types.MergePatchType, status, metav1.PatchOptions{}, "status")
	product.Must(t, err)
}

func (l *lab) addPod(t *testing.T, node *machine, number int) {
	pod, address := labhost.New(t, fmt.Sprint("web-", number)), fmt.Sprintf("10.42.%d.2", number)
	connect(t, node.Host, "cni0", pod, "eth0")
	node.run(t, "ip link set cni0 mtu 1450; ip address add "+addAddress(t, pod, address)+"/24 dev cni0")
	shell(t, pod, "ip link set eth0 mtu 1450")
	servePod(t, pod)
	l.api.Apply(t, fmt.Sprintf(`
apiVersion: v1
kind: Pod
metadata: {namespace: shop, name: %[1]s, labels: {app: web, node: %[2]s}}
spec: {nodeName: %[2]s, containers: [{name: web, image: web}]}`, pod.Name, node.Name))
	status := fmt.Appendf(nil, `{"status": {"phase": "Running", "podIP": %[1]q, "podIPs": [{"ip": %[1]q}],
		"conditions": [{"type": "Ready", "status": "True"}]}}`, address)
	_, err := l.api.Client.CoreV1().Pods("shop").Patch(t.Context(), pod.Name, types.MergePatchType, status, metav1.PatchOptions{}, "status")
	product.Must(t, err)
}

// reply is a pod's response with any protocol.
type reply struct {
	Peer         string // the source address that the pod saw
	ForwardedFor string
	IsFirst      bool // whether the request is the first of its connection
	Received     int  // bytes
}

func peerOf(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return host
}

// servePod answers HTTP on port 8080, one line of TCP on 2222, and datagrams on 2222.
func servePod(t *testing.T, pod *labhost.Host) {
	type requestCount struct{}
	serveHTTP(t, listen(t, pod, ":8080"), &http.Server{
		ConnContext: func(ctx context.Context, _ net.Conn) context.Context {
			return context.WithValue(ctx, requestCount{}, new(int))
		},
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			count := r.Context().Value(requestCount{}).(*int)
			*count++
			_ = json.NewEncoder(w).Encode(reply{Peer: peerOf(r.RemoteAddr), ForwardedFor: r.Header.Get("X-Forwarded-For"), IsFirst: *count == 1})
		}),
	})
	lines := listen(t, pod, ":2222")
	go func() {
		for conn, err := lines.Accept(); err == nil; conn, err = lines.Accept() {
			go func() {
				defer func() { _ = conn.Close() }()
				text, _ := bufio.NewReader(conn).ReadString('\n')
				_ = json.NewEncoder(conn).Encode(reply{Peer: peerOf(conn.RemoteAddr().String()), Received: len(text)})
			}()
		}
	}()
	var datagrams net.PacketConn
	product.Must(t, pod.Namespace.Do(func() (err error) {
		datagrams, err = net.ListenPacket("udp", ":2222")
		return err
	}))
	t.Cleanup(func() { _ = datagrams.Close() })
	go func() {
		buffer := make([]byte, 2000)
		for size, from, err := datagrams.ReadFrom(buffer); err == nil; size, from, err = datagrams.ReadFrom(buffer) {
			text, _ := json.Marshal(reply{Peer: peerOf(from.String()), Received: size})
			_, _ = datagrams.WriteTo(text, from)
		}
	}()
}

// get sends a request from the client, over a new connection.
func (l *lab) get(t *testing.T, address, url string) httpclient.Response {
	client := httpclient.Client{Dial: l.client.Dial, HTTP: address, HTTPS: address, Timeout: 10 * time.Second}
	return client.Get(t.Context(), url, "Connection: close")
}

// send passes a line of size bytes from the client to a pod, and checks that all of it arrives.
func (l *lab) send(t *testing.T, network, address string, size int) (r reply, err error) {
	deadline := time.Now().Add(2*time.Second + time.Duration(size)*50*time.Microsecond)
	ctx, cancel := context.WithDeadline(t.Context(), deadline)
	defer cancel()
	conn, err := l.client.Dial(ctx, network, address)
	if err != nil {
		return r, err
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(deadline)
	if _, err = conn.Write([]byte(strings.Repeat("x", size-1) + "\n")); err == nil {
		err = json.NewDecoder(bufio.NewReader(conn)).Decode(&r) // A short read would truncate a datagram.
	}
	if err == nil && r.Received != size {
		err = fmt.Errorf("%s://%s: the pod got %d of %d bytes", network, address, r.Received, size)
	}
	return r, err
}

// addIngress routes NAME.example.com to the Service "single". annotations is a YAML flow mapping without its braces.
func (l *lab) addIngress(t *testing.T, name, annotations string) {
	l.api.Apply(t, fmt.Sprintf(`
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {namespace: shop, name: %[1]s, annotations: {%[2]s}}
spec:
  ingressClassName: headgate
  rules: [{host: %[1]s.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: single, port: {number: 80}}}}]}}]`,
		name, annotations))
}

// addService creates a LoadBalancer Service with a TCP and a UDP port. annotations and spec are YAML flow mappings without their braces.
func (l *lab) addService(t *testing.T, name string, port int, annotations, spec string) {
	l.api.Apply(t, fmt.Sprintf(`
apiVersion: v1
kind: Service
metadata: {namespace: shop, name: %[1]s, annotations: {%[3]s}}
spec: {type: LoadBalancer, loadBalancerClass: headgate.io/load-balancer, selector: {app: web},
  ports: [{name: tcp, port: %[2]d, targetPort: 2222}, {name: udp, port: %[2]d, targetPort: 2222, protocol: UDP}], %[4]s}`,
		name, port, annotations, spec))
}
