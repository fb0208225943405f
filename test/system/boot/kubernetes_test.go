package boot

import (
	"crypto/tls"
	"flag"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/kubelab"
	"headgate/test/kit/markdown"
	"headgate/test/kit/needs"
	"headgate/test/kit/pebble"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

var kubernetesRelease = flag.String("kubernetes", "", "the release of Kubernetes for the tests with a complete cluster, such as 1.34")

var (
	controlPlaneVIP = kubelab.Address(9)
	applicationVIP  = kubelab.Address(10)
)

// clusterSite is a complete Kubernetes cluster, two edge hosts, and the administrator's workstation.
type clusterSite struct {
	topLevelTest    *testing.T // owns the machines, so that they outlive the subtest that starts them
	lab             lab
	cluster         *kubelab.Cluster
	edges           []*host
	workstation     *host
	databaseAddress string // "IP:port" of the LoadBalancer Service "db", before the cluster is rebuilt
}

// TestTheLifeOfACluster installs headgate in front of a real cluster, and then causes the failures and changes that such a cluster
// meets over time. The cluster starts with one API server, and is later rebuilt with two. Run it with `make test-kubernetes`.
func TestTheLifeOfACluster(t *testing.T) {
	if *kubernetesRelease == "" {
		t.Skip("it needs a complete cluster: make test-kubernetes and make test-matrix run it")
	}
	needs.OrSkip(t, kubelab.CheckCgroups())
	product.Must(t, kubelab.Download(t.Context(), *kubernetesRelease))
	if runInOwnProcess(t) {
		return
	}
	s := newClusterSite(t)
	if !t.Run("quick start", s.quickStart) {
		return
	}
	// A run is slow, so it continues after a failed stage. Later failures may be consequences of the first one.
	for _, event := range []stage{
		{"recreated Services keep their addresses", s.testRecreatedServicesKeepAddresses},
		{"the status of a Service has no conflict", s.testServiceEditsCauseNoConflict},
		{"bootstrap finds Gateway API v1beta1", s.testBootstrapWithOldGatewayAPI},
		{"the kubelets lose the API server", s.testKubeletsLoseAPIServer},
		{"the CA is rotated", s.testCARotation},
		{"a node dies", s.testNodeDies},
		{"the node boots and sends redirects", s.testICMPRedirectsAreIgnored},
		{"the cluster is rebuilt behind the VIP", s.testClusterRebuild},
		{"the hosts get the new kubeconfig", s.testNewKubeconfig},
		{"the API servers restart", s.testAPIServerRestartsLoseNoRequest},
		{"an edge host dies while nginx is down", s.testEdgeHostDies},
		{"all machines lose power", s.testTotalPowerLoss},
	} {
		if !t.Run(event.name, event.run) {
			t.Log(scriptOutput(t, s.edges[0], "headgate status; headgate services; headgate reach"))
		}
	}
}

func newClusterSite(t *testing.T) *clusterSite {
	s := bootSite(t, kubelab.New(t, kubelab.Config{Release: *kubernetesRelease, Servers: 1, Nodes: 2}), 2)
	s.workstation.write(t, "/root/.kube/config", s.cluster.Kubeconfig())
	s.cluster.AwaitNodes(t)
	s.deploy(t, "shop")
	return s
}

func bootSite(t *testing.T, cluster *kubelab.Cluster, edges int) *clusterSite {
	s := &clusterSite{topLevelTest: t, lab: currentLab(), cluster: cluster}
	s.lab.indexRepository(t)
	product.Must(t, makeBridge())
	// The test network treats pod addresses as local by default. Here they must be routed to the real nodes.
	kubelab.Shell(t, "ip route delete local 10.244.0.0/16 dev lo")
	s.cluster.PowerOn()
	s.workstation = newHost(t, s.lab, "desk", 100)

	hostsFile := "127.0.0.1 localhost\n" +
		applicationVIP + " shop.example.com\n" +
		serverAddress + " " + letsEncryptHost + "\n"
	for i := range edges {
		edge := newHost(t, s.lab, fmt.Sprint("edge", i+1), 11+i)
		s.edges = append(s.edges, edge)
		hostsFile += edge.address + " " + edge.name + "\n"
	}
	s.workstation.write(t, "/etc/hosts", hostsFile)
	s.workstation.write(t, "/root/.curlrc", "insecure\n") // curl need not verify the shop's certificate, because quickStart checks its issuer
	product.Must(t, shell(t.Context(), s.workstation.root, `cp "$1" root && cp "$2" usr/bin`,
		s.lab.deb(newVersion), kubelab.Program(*kubernetesRelease, "kubectl")))
	s.runOnWorkstation(t, "mkdir -p .ssh; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519")
	caRootPEM := startFakeLetsEncrypt(t)
	for _, edge := range s.edges {
		edge.write(t, "/etc/hosts", hostsFile)
		edge.write(t, "/etc/ssl/certs/lab.pem", caRootPEM)
		edge.write(t, "/root/.ssh/authorized_keys", s.workstation.read(t, "/root/.ssh/id_ed25519.pub"))
		edge.mustRun(t, "apt-get -qq update")
		s.runOnWorkstation(t, "ssh-keyscan "+edge.name+" >>.ssh/known_hosts")
	}
	return s
}

const letsEncryptHost = "acme-v02.api.letsencrypt.org"

// startFakeLetsEncrypt serves the test CA Pebble under Let's Encrypt's hostname, so that the default ACME settings work.
// It returns the root certificate of that HTTPS server.
func startFakeLetsEncrypt(t *testing.T) string {
	pebble.DisableDelays()
	pebble.ServeNames(t, serverAddress+":53", applicationVIP)
	const noShortLivedProfile = 0
	ca := pebble.New(serverAddress+":53", noShortLivedProfile)
	root := testcert.Issue(nil, "Test CA")
	certificate := testcert.Issue(root, letsEncryptHost, letsEncryptHost)
	listener, err := tls.Listen("tcp", serverAddress+":443", &tls.Config{Certificates: []tls.Certificate{*certificate}})
	product.Must(t, err)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.URL.Path = strings.Replace(r.URL.Path, "/directory", "/dir", 1) // Pebble has its ACME directory at another path.
		ca.Handler.ServeHTTP(w, r)
	})}
	go func() { _ = server.Serve(listener) }() // until Close
	t.Cleanup(func() { _ = server.Close() })
	return string(testcert.CertificatePEM(root))
}

func (s *clusterSite) runOnWorkstation(t *testing.T, commands string) string {
	t.Helper()
	s.workstation.write(t, "/root/commands", commands)
	return s.workstation.mustRun(t, "cd /root && HOME=/root bash -e -o pipefail commands")
}

func (s *clusterSite) runOnEdges(t *testing.T, script string) {
	t.Helper()
	for _, edge := range s.edges {
		edge.mustRun(t, script)
	}
}

func scriptOutput(t *testing.T, h *host, script string) string {
	out, _ := h.run(t.Context(), "sh", "-c", script)
	return out
}

func (s *clusterSite) awaitOnEdges(t *testing.T, script, text string) {
	t.Helper()
	for _, edge := range s.edges {
		product.Within(t, 2*time.Minute, func() error {
			if out := scriptOutput(t, edge, script); !strings.Contains(out, text) {
				time.Sleep(time.Second) // each attempt starts a systemd unit, and takes CPU time from the cluster
				return fmt.Errorf("%s: %s does not print %q:\n%s", edge.name, script, text, out)
			}
			return nil
		})
	}
}

// webApplication has one pod on each node. A pod responds with "NAMESPACE NODE" on port 8080. On port 9000, it sends the same line and then
// echoes what it receives.
const webApplication = `
apiVersion: v1
kind: Namespace
metadata: {name: %[1]s}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: %[1]s}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web, namespace: %[1]s}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: %[2]s
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          command: [sh, -c, 'cd /www; echo %[1]s $NODE >index.html; nc -ll -p 9000 -e cat index.html - & httpd -f -p 8080']
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
`

func (s *clusterSite) deploy(t *testing.T, namespace string) {
	t.Helper()
	s.cluster.Apply(t, fmt.Sprintf(webApplication, namespace, kubelab.Image))
	s.cluster.Kubectl(t, fmt.Sprintf("-n %s wait daemonset/web --for=jsonpath={.status.numberReady}=%d --timeout=4m",
		namespace, len(s.cluster.Nodes)))
}

// rollOut restarts the shop's pods, which gives them new addresses, and waits until the shop is served again.
// That proves that the edge hosts still receive updates from the cluster.
func (s *clusterSite) rollOut(t *testing.T) {
	t.Helper()
	s.cluster.Kubectl(t, "-n shop rollout restart daemonset/web")
	s.cluster.Kubectl(t, "-n shop rollout status daemonset/web --timeout=4m")
	s.awaitShop(t)
}

func visitShop(t *testing.T, address string) httpclient.Response {
	return httpclient.Client{HTTPS: address, Timeout: 3 * time.Second}.Get(t.Context(), "https://shop.example.com/")
}

func (s *clusterSite) awaitShop(t *testing.T) {
	t.Helper()
	for _, address := range []string{applicationVIP, s.edges[0].address, s.edges[1].address} {
		for _, node := range s.cluster.Nodes {
			product.Within(t, 2*time.Minute, func() error {
				if got := visitShop(t, address); got.Body != "shop "+node.Name+"\n" {
					return fmt.Errorf("%s does not lead to the shop on %s: %+v", address, node.Name, got)
				}
				return nil
			})
		}
	}
}

// quickStart runs the commands of the quick start guide, with its example subnet replaced by the test network.
func (s *clusterSite) quickStart(t *testing.T) {
	blocks, _ := markdown.Split(product.Read(t, s.lab.source()+"/docs/start/quick-start.md"))
	s.runOnWorkstation(t, strings.ReplaceAll(blocks[0].Text, "192.0.2.", "10.77.0."))
	s.awaitShop(t)
	awaitIssuedCertificate(t, applicationVIP)
	s.runOnEdges(t, "headgate status --wait")
}

func awaitIssuedCertificate(t *testing.T, address string) {
	t.Helper()
	product.AwaitText(t, "Pebble", func() string {
		return visitShop(t, address).Must(t).TLS.PeerCertificates[0].Issuer.CommonName
	})
}
