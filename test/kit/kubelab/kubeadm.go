package kubelab

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"headgate/test/kit/debian"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
)

// etcdTag makes kubeadm pass the flags of etcd 3.5.
const etcdTag = "3.5.16-0"

// DownloadEtcd returns a file tree with etcd 3.5, because conda-forge's 3.4 lacks flags that kubeadm passes. Call it once before you enter
// a network namespace.
func DownloadEtcd(ctx context.Context) (string, error) {
	return debian.Tree(ctx, debian.Unpacked, "etcd-server")
}

// NewForKubeadm prepares machines that have a container runtime, the images and a kubelet, but no cluster. They are off.
// The pod networks are those that Kubernetes assigns from 10.244.0.0/16 if the workers join, in order, after the first server.
func NewForKubeadm(t testing.TB, config Config) *Cluster {
	c := &Cluster{t: t, config: config, dir: product.PublicDir(t), usesKubeadm: true}
	etcd, err := DownloadEtcd(t.Context())
	product.Must(t, err)
	c.assembleImage()
	images := Shell(t, fmt.Sprintf("%q config images list --image-repository localhost --kubernetes-version %s 2>/dev/null",
		c.program("kubeadm"), c.kubeadmVersion()))
	c.writeImage("control-plane", fmt.Sprintf(`mkdir bin lib; ln -s lib lib64
		for name in apiserver controller-manager scheduler; do cp -L %q/kube-$name bin; done
		cp %[2]q/usr/bin/etcd bin; cp -L %[2]q/usr/lib/*/libc.so.6 %[2]q/usr/lib/*/ld-linux* lib`, c.program(""), etcd),
		append(strings.Fields(images), "localhost/etcd:"+etcdTag)...)
	for i := range config.Nodes {
		c.Nodes = append(c.Nodes, c.newNode(fmt.Sprint("node", i+1), firstNodeOctet+i, i))
	}
	for i := range config.Servers {
		c.Servers = append(c.Servers, c.newNode(fmt.Sprint("cp", i+1), firstServerOctet+i, config.Nodes+i))
	}
	return c
}

func (c *Cluster) kubeadmVersion() string {
	return strings.TrimSpace(Shell(c.t, fmt.Sprintf("%q version -o short", c.program("kubeadm"))))
}

// KubeadmInit saves a ClusterConfiguration as kubeadm.yaml on the first server, and runs the command there. It returns the command's
// output, and the administrator's kubeconfig.
func (c *Cluster) KubeadmInit(t testing.TB, configuration, command string) (output, kubeconfig string) {
	t.Helper()
	// These keys keep kubeadm from looking for a release or an image outside the lab.
	configuration += "imageRepository: localhost\nkubernetesVersion: " + c.kubeadmVersion() + "\n"
	configuration += "etcd: {local: {imageTag: " + etcdTag + "}}\ndns: {disabled: true}\nproxy: {disabled: true}\n"
	writeFile(t, c.path("kubeadm.yaml"), []byte(configuration))
	output = c.Kubeadm(t, c.Servers[0], command)
	kubeconfig = c.runOnNode(t, c.Servers[0], "cat /etc/kubernetes/admin.conf")
	writeFile(t, c.path("kubeconfig"), []byte(kubeconfig))
	return output, kubeconfig
}

// Kubeadm runs a command line of kubeadm init or join. It does not verify the kernel, whose configuration a node cannot read.
func (c *Cluster) Kubeadm(t testing.TB, node *Machine, command string) string {
	t.Helper()
	return c.runOnNode(t, node, strings.TrimSpace(command)+" --ignore-preflight-errors SystemVerification")
}

func (c *Cluster) runOnNode(t testing.TB, node *Machine, script string) string {
	t.Helper()
	product.Within(t, StartTimeout, func() error {
		_, err := os.Stat(c.path(node.Name + "/booted"))
		return err
	})
	children, err := netns.Children(node.processes["node"].PID())
	if len(children) != 1 {
		t.Fatalf("find the init process of %s: %v, %v", node.Name, children, err)
	}
	cmd := exec.CommandContext(t.Context(), "nsenter", "--all", "--target", fmt.Sprint(children[0]), "sh", "-ec", `cd "$0"; `+script, c.dir)
	cmd.Env = []string{"PATH=/run/bin:" + c.program("") + ":/usr/sbin:/usr/bin:/sbin:/bin"}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %s: %v\n%s", node.Name, script, err, out)
	}
	return string(out)
}
