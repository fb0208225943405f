package kubelab

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// StartTimeout is how long a part of the cluster may take to start on a busy machine.
const StartTimeout = 4 * time.Minute

// The last bytes of the machines' addresses.
const (
	etcdOctet        = 20
	firstServerOctet = 21
	firstNodeOctet   = 31
)

// Config describes a cluster.
type Config struct {
	Release string
	// Servers is the number of API servers, whose addresses start at 10.77.0.21. Nodes is the number of worker nodes. If Nodes is 0, the
	// controller manager and the scheduler do not run either.
	Servers, Nodes int
	// Endpoints are the addresses of load balancers for the API servers, and are added to their certificate.
	// All components connect to the first endpoint, or to the first API server if the list is empty.
	Endpoints   []string
	ServerFlags []string
	// Stacked runs the API servers on the first nodes, instead of on machines of their own.
	Stacked bool
	// Overlay leaves the routes between the nodes' pods to a VXLAN that the caller starts.
	Overlay bool
}

// Cluster is a real Kubernetes cluster on simulated machines, with its own CA and data. Every Cluster uses the same IP addresses,
// so a new cluster can replace a cluster that is powered off.
type Cluster struct {
	Servers, Nodes []*Machine
	// Token is a bearer token with all rights. All components of the cluster use it.
	Token string

	t           testing.TB
	config      Config
	dir         string
	usesKubeadm bool
	etcdMachine *Machine // runs etcd, the controllers and the scheduler
	// ca is the current CA, and nextCA replaces it in a rotation. The components trust both from the start, so that a rotation need not
	// restart the nodes.
	ca, nextCA *tls.Certificate
}

// New prepares a cluster whose machines are off.
func New(t testing.TB, config Config) *Cluster {
	c := &Cluster{t: t, config: config, dir: product.PublicDir(t), Token: rand.Text()}
	c.ca = testcert.Issue(nil, "kubernetes")
	c.nextCA = testcert.Issue(nil, "kubernetes-next")
	c.etcdMachine = NewMachine(t, "store", etcdOctet, c.bootEtcdMachine)
	if config.Nodes > 0 {
		c.assembleImage()
	}
	for i := range config.Nodes {
		c.Nodes = append(c.Nodes, c.newNode(fmt.Sprint("node", i+1), firstNodeOctet+i, i))
	}
	for i := range config.Servers {
		c.Servers = append(c.Servers, c.newServer(i))
		// In the cluster's copy of the config, Endpoints lists the load balancers and then the API servers, so that the certificate covers
		// both. Clip keeps append from writing into the caller's array.
		c.config.Endpoints = append(slices.Clip(c.config.Endpoints), c.Servers[i].Address)
	}
	signer := testcert.Issue(nil, "service accounts") // its key signs the tokens of service accounts
	writeFile(t, c.path("accounts.key"), testcert.KeyPEM(signer))
	writeFile(t, c.path("accounts.crt"), testcert.CertificatePEM(signer))
	writeFile(t, c.path("tokens.csv"), []byte(c.Token+",admin,admin,system:masters\n"))
	writeFile(t, c.path("root-ca.crt"), testcert.CertificatePEM(c.ca))
	writeFile(t, c.path("kubeconfig"), []byte(c.kubeconfigWith(c.ca, c.nextCA)))
	c.issueServerCertificate()
	return c
}

func (c *Cluster) newServer(index int) *Machine {
	if !c.config.Stacked {
		return NewMachine(c.t, fmt.Sprint("cp", index+1), firstServerOctet+index, c.startServer)
	}
	node := c.Nodes[index]
	bootNode := node.boot
	node.boot = func(m *Machine) {
		bootNode(m)
		c.startServer(m)
	}
	return node
}

func (c *Cluster) path(name string) string    { return filepath.Join(c.dir, name) }
func (c *Cluster) program(name string) string { return Program(c.config.Release, name) }

// Kubeconfig returns the text of an administrator's kubeconfig, which trusts only the current CA.
func (c *Cluster) Kubeconfig() string { return c.kubeconfigWith(c.ca) }

func (c *Cluster) kubeconfigWith(authorities ...*tls.Certificate) string {
	return fmt.Sprintf(`apiVersion: v1
kind: Config
clusters:
  - name: kubelab
    cluster: {server: "https://%s:6443", certificate-authority-data: %s}
users:
  - name: admin
    user: {token: %q}
contexts:
  - name: kubelab
    context: {cluster: kubelab, user: admin}
current-context: kubelab
`, c.config.Endpoints[0], base64.StdEncoding.EncodeToString(testcert.CertificatePEM(authorities...)), c.Token)
}

func (c *Cluster) issueServerCertificate() {
	template := &x509.Certificate{Subject: pkix.Name{CommonName: "kube-apiserver"}, DNSNames: []string{"kubernetes.default.svc"}}
	for _, address := range c.config.Endpoints {
		template.IPAddresses = append(template.IPAddresses, net.ParseIP(address))
	}
	certificate := testcert.Sign(c.ca, nil, template)
	writeFile(c.t, c.path("server.pem"), append(testcert.CertificatePEM(certificate), testcert.KeyPEM(certificate)...))
}

func (c *Cluster) machines() []*Machine {
	if c.usesKubeadm {
		return slices.Concat(c.Servers, c.Nodes)
	}
	if c.config.Stacked {
		return append([]*Machine{c.etcdMachine}, c.Nodes...)
	}
	return slices.Concat([]*Machine{c.etcdMachine}, c.Servers, c.Nodes)
}

// PowerOn boots all machines, and does not wait for them.
func (c *Cluster) PowerOn() {
	for _, m := range c.machines() {
		m.PowerOn()
	}
}

// PowerOff turns off all machines. The data of etcd and of the nodes survives.
func (c *Cluster) PowerOff() {
	for _, m := range c.machines() {
		m.PowerOff()
	}
}

func (c *Cluster) etcdURL() string { return "http://" + c.etcdMachine.Address + ":2379" }

func (c *Cluster) bootEtcdMachine(m *Machine) {
	m.Supervise("etcd", c.program("etcd"), "--data-dir="+c.path("etcd"),
		"--listen-client-urls="+c.etcdURL(), "--advertise-client-urls="+c.etcdURL())
	if len(c.Nodes) > 0 {
		c.startControllers()
		m.Supervise("scheduler", c.program("kube-scheduler"), "--kubeconfig="+c.path("kubeconfig"), "--leader-elect=false", "--secure-port=0")
	}
}

func (c *Cluster) startControllers() {
	c.etcdMachine.Supervise("controllers", c.program("kube-controller-manager"), "--kubeconfig="+c.path("kubeconfig"),
		"--leader-elect=false", "--secure-port=0", "--flex-volume-plugin-dir="+c.path("volume-plugins"),
		"--root-ca-file="+c.path("root-ca.crt"), "--service-account-private-key-file="+c.path("accounts.key"))
}

func (c *Cluster) startServer(m *Machine) {
	m.Supervise("apiserver", append([]string{
		c.program("kube-apiserver"), "--etcd-servers=" + c.etcdURL(), "--advertise-address=" + m.Address,
		"--tls-cert-file=" + c.path("server.pem"), "--tls-private-key-file=" + c.path("server.pem"),
		"--token-auth-file=" + c.path("tokens.csv"), "--authorization-mode=RBAC", "--service-cluster-ip-range=10.96.0.0/16",
		"--service-account-issuer=https://kubernetes.default.svc", "--service-account-key-file=" + c.path("accounts.crt"),
		"--service-account-signing-key-file=" + c.path("accounts.key"),
		// A stopping server fails /readyz for 5 s, and then ends without waiting a minute for its watches.
		"--shutdown-delay-duration=5s", "--shutdown-send-retry-after",
	}, c.config.ServerFlags...)...)
}

func (c *Cluster) Client() httpclient.Client {
	return httpclient.Client{Header: []string{"Authorization: Bearer " + c.Token}, Timeout: 3 * time.Second}
}

func (c *Cluster) AwaitServers(t testing.TB) {
	t.Helper()
	for _, m := range c.Servers {
		product.Within(t, StartTimeout, func() error {
			return c.Client().Get(t.Context(), "https://"+m.Address+":6443/readyz").Expect(http.StatusOK)
		})
	}
}

// RestartServers stops and starts one API server after the other, as an upgrade does.
func (c *Cluster) RestartServers(t testing.TB) {
	t.Helper()
	for _, m := range c.Servers {
		m.Stop("apiserver", syscall.SIGTERM)
		c.startServer(m)
		c.AwaitServers(t)
	}
}

// PublishNextCA begins a rotation: the controllers add a second CA to kube-root-ca.crt in all namespaces.
func (c *Cluster) PublishNextCA() {
	writeFile(c.t, c.path("root-ca.crt"), testcert.CertificatePEM(c.ca, c.nextCA))
	c.etcdMachine.Stop("controllers", syscall.SIGKILL)
	c.startControllers()
}

// SwitchToNextCA restarts the API servers with a certificate from the second CA.
func (c *Cluster) SwitchToNextCA(t testing.TB) {
	t.Helper()
	c.ca = c.nextCA
	c.issueServerCertificate()
	c.RestartServers(t)
}

func (c *Cluster) KubectlLine(args ...string) []string {
	return append([]string{c.program("kubectl"), "--kubeconfig=" + c.path("kubeconfig"), "--cache-dir=" + c.path("cache")}, args...)
}

// Kubectl runs a command that must succeed, and returns its standard output. The arguments are separated by spaces.
func (c *Cluster) Kubectl(t testing.TB, arguments string) string {
	t.Helper()
	out, err := c.TryKubectl(arguments)
	product.Must(t, err)
	return out
}

func (c *Cluster) TryKubectl(arguments string) (string, error) {
	argv := c.KubectlLine(strings.Fields(arguments)...)
	var stderr strings.Builder
	cmd := exec.CommandContext(c.t.Context(), argv[0], argv[1:]...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("kubectl %s: %w: %s", arguments, err, &stderr)
	}
	return string(out), nil
}

func (c *Cluster) Apply(t testing.TB, manifests string) {
	t.Helper()
	writeFile(t, c.path("apply.yaml"), []byte(manifests))
	c.Kubectl(t, "apply --server-side --validate=false -f "+c.path("apply.yaml"))
}
