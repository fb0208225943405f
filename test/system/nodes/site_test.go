package nodes

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/group/gossip"
	"headgate/test/kit/kubelab"
	"headgate/test/kit/labhost"
	"headgate/test/kit/product"
)

const ingressVIP, serviceAddress = "10.77.0.10", "10.77.0.50"

// site is three machines that are both nodes and edge hosts. The first one also runs the API server. The test's own network namespace is
// a client on their LAN.
type site struct {
	cluster *kubelab.Cluster
	nodes   []*node
}

type node struct {
	*kubelab.Machine
	dir string
	// flannel is the command line of the CNI's daemon.
	flannel []string
}

// Each pod of "web" responds with its node's name on port 8080. On port 9000, it sends that name and then echoes what it receives.
// The pod "agent" is in the network of node2.
const applications = `
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
        - name: web
          image: $IMAGE
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          command: [sh, -c, 'cd /www; echo $NODE >index.html; nc -ll -p 9000 -e cat index.html - & httpd -f -p 8080']
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: agent}
spec:
  selector: {matchLabels: {app: agent}}
  template:
    metadata: {labels: {app: agent}}
    spec:
      hostNetwork: true
      nodeSelector: {kubernetes.io/hostname: node2}
      containers:
        - {name: agent, image: $IMAGE, command: [sh, -c, 'cd /www; echo agent >index.html; httpd -f -p 8081']}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: LoadBalancer
  loadBalancerClass: headgate.io/load-balancer
  loadBalancerIP: 10.77.0.50
  clusterIP: 10.96.0.80
  selector: {app: web}
  ports: [{name: http, port: 8080}, {name: echo, port: 9000}]
---
apiVersion: v1
kind: Service
metadata: {name: agent}
spec: {selector: {app: agent}, ports: [{port: 8081}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  ingressClassName: headgate
  rules:
    - {host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}]}}
    - {host: agent.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: agent, port: {number: 8081}}}}]}}
`

// Without systemd, the daemon runs the proxy. The heartbeats tolerate pauses, because a whole cluster competes with them for the CPUs.
const configuration = `kubeconfig: $DIR/kubeconfig
stateDir: $DIR/state
runtimeDir: $DIR/run
proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 1}
publish: {addresses: [10.77.0.10]}
gossip: {host: $NODE, keyFile: $DIR/gossip.key, members: [10.77.0.31, 10.77.0.32, 10.77.0.33]}
loadBalancer: {directReturn: true, pools: [{name: lan, addresses: [10.77.0.50-10.77.0.59]}]}
vip:
  interface: eth0
  addresses: [10.77.0.10]
  nopreempt: true
  misses: 20
`

// newSite returns once the pods reach each other through flannel. headgate is configured, but does not run.
func newSite(t *testing.T) *site {
	// The test network treats pod addresses as local by default, which would hide a pod that only the nodes can reach.
	kubelab.Shell(t, fmt.Sprintf(`ip route delete local 10.244.0.0/16 dev lo
		ip link add %[1]s type bridge; ip address add %s/24 dev %[1]s; ip link set %[1]s up`, kubelab.Bridge, kubelab.Address(1)))
	s := &site{cluster: kubelab.New(t, kubelab.Config{
		Release: *release, Servers: 1, Nodes: 3, Stacked: true, Overlay: true,
		ServerFlags: []string{"--kubelet-preferred-address-types=InternalIP"}, // for kubectl exec, because no DNS server knows the nodes
	})}
	shared := t.TempDir()
	product.Replace(t, shared+"/kubeconfig", s.cluster.Kubeconfig())
	product.Replace(t, shared+"/flannel.json", `{"Network": "10.244.0.0/16", "Backend": {"Type": "vxlan"}}`)
	flannel, key := product.Program(t, "testflannel"), gossip.NewSecret().Reveal()
	for _, m := range s.cluster.Nodes {
		m.NewHost = labhost.NewEdge
		n := &node{
			Machine: m, dir: product.PublicDir(t),
			flannel: []string{"env", "NODE_NAME=" + m.Name, flannel, shared + "/kubeconfig", shared + "/flannel.json"},
		}
		product.Replace(t, n.configPath(), strings.NewReplacer("$DIR", n.dir, "$NODE", n.Name).Replace(configuration))
		product.Must(t, os.WriteFile(n.dir+"/gossip.key", []byte(key), 0o600))
		s.nodes = append(s.nodes, n)
	}
	s.cluster.PowerOn()
	s.cluster.AwaitNodes(t)
	s.cluster.Apply(t, strings.ReplaceAll(applications, "$IMAGE", kubelab.Image))
	for _, n := range s.nodes {
		n.Run("flannel", n.flannel...)
		n.mustRun(t, "bootstrap", "--kubeconfig", shared+"/kubeconfig", "--out", n.dir+"/kubeconfig")
	}
	s.cluster.Kubectl(t, "wait daemonset/web --for=jsonpath={.status.numberReady}=3 --timeout=4m")
	s.cluster.Kubectl(t, "wait daemonset/agent --for=jsonpath={.status.numberReady}=1 --timeout=4m")
	for _, n := range s.nodes {
		awaitPods(t, n.Host.Dial, clusterIPURL, "", s.nodes...)
	}
	return s
}

func (n *node) configPath() string { return filepath.Join(n.dir, "headgate.yaml") }

func (n *node) command(arguments ...string) []string {
	return slices.Concat([]string{product.Binary()}, arguments, []string{"--config", n.configPath()})
}

func (n *node) mustRun(t *testing.T, arguments ...string) {
	t.Helper()
	if out, err := n.Host.Exec(n.command(arguments...)...); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

// output returns what a command of headgate prints on both streams, whatever its exit code.
func (n *node) output(arguments ...string) string {
	out, err := n.Host.Exec(n.command(arguments...)...)
	return fmt.Sprintln(out, err)
}

func (n *node) shell(t *testing.T, script string) string {
	t.Helper()
	out, err := n.Host.Exec("sh", "-ec", script)
	product.Must(t, err)
	return out
}

func (n *node) startHeadgate() {
	n.Run("vip", n.command("vip", "run")...)
	n.Run("daemon", n.command("run")...)
}

// removeHeadgate does what the packages do when they are removed.
func (n *node) removeHeadgate(t *testing.T) {
	t.Helper()
	n.Stop("vip", syscall.SIGTERM)
	n.Stop("daemon", syscall.SIGTERM)
	n.mustRun(t, "vip", "cleanup", "--routes")
}

func (n *node) awaitAddress(t *testing.T, address string) {
	t.Helper()
	product.AwaitText(t, address+"/", func() string { return n.shell(t, "ip address show eth0") })
}

// describeCNI prints the devices, routes and tables of flannel and of the pods' bridge, without timers and counters.
const describeCNI = `for device in flannel.1 cni0; do
		ip -details link show $device | sed -E 's/_timer +[0-9.]+//g'
		ip -4 address show $device
		ip -4 route show table all dev $device
		tc qdisc show dev $device
		grep -r . /proc/sys/net/ipv4/conf/$device
	done
	ip -4 neighbour show dev flannel.1 | sort
	bridge fdb show dev flannel.1 | sort
	ip -4 route show table all root 10.244.0.0/16
	ip -brief link show type vxlan
	iptables-save | grep FLANNEL | sed 's/ \[.*//'`

// watchCNI returns a function that fails the test if the node's pod network differs from now, or has differed for a moment.
func (n *node) watchCNI(t *testing.T) (assertUnchanged func(*testing.T)) {
	before := n.shell(t, describeCNI)
	monitor := n.Run("monitor", "ip", "-4", "-oneline", "monitor", "link", "address", "route")
	product.Within(t, time.Minute, func() error {
		n.shell(t, "ip route add blackhole 192.0.2.0/24; ip route delete blackhole 192.0.2.0/24")
		if monitor.Log() == "" {
			return fmt.Errorf("ip monitor reports nothing on %s", n.Name)
		}
		return nil
	})
	return func(t *testing.T) {
		t.Helper()
		if after := n.shell(t, describeCNI); after != before {
			t.Errorf("the pod network of %s has changed from\n%s\nto\n%s", n.Name, before, after)
		}
		for event := range strings.Lines(monitor.Log()) {
			// A bridge announces each port again when its forward delay ends, 15 s after the pod's start. Those messages name no group.
			if strings.Contains(event, " master cni0 state UP ") && !strings.Contains(event, " group ") {
				continue
			}
			if slices.ContainsFunc([]string{"flannel.1", "cni0", "10.244.", "vxlan"}, func(s string) bool { return strings.Contains(event, s) }) {
				t.Errorf("the pod network of %s has changed: %s", n.Name, event)
			}
		}
	}
}
