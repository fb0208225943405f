package kubelab

import (
	"crypto/sha256"
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"headgate/test/kit/product"
)

// Image is the container image that every node has. It contains only busybox, and also serves as the pods' pause image.
const Image = "localhost/busybox:test"

// nodeScript is the init process of a node.
//
//go:embed node.sh
var nodeScript string

func (c *Cluster) assembleImage() {
	c.writeImage("image", fmt.Sprintf(`mkdir bin www; cp -L %q bin
		for tool in sh sleep httpd nc cat; do ln -s busybox bin/$tool; done`, c.program("busybox")), Image)
}

// writeImage writes NAME.tar to the cluster's folder, in the format of `docker save`. fillScript runs in the image's empty root.
func (c *Cluster) writeImage(name, fillScript string, tags ...string) {
	dir := c.t.TempDir()
	Shell(c.t, fmt.Sprintf("cd %q; mkdir layer; (cd layer; %s); tar -cf layer.tar -C layer .", dir, fillScript))
	digest := sha256.Sum256([]byte(product.Read(c.t, dir+"/layer.tar")))
	writeFile(c.t, dir+"/image.json", fmt.Appendf(nil, `{"os": "linux", "architecture": %q,
		"config": {"Entrypoint": ["/bin/sleep", "86400"]}, "rootfs": {"type": "layers", "diff_ids": ["sha256:%x"]}}`, runtime.GOARCH, digest))
	writeFile(c.t, dir+"/manifest.json",
		fmt.Appendf(nil, `[{"RepoTags": ["%s"], "Config": "image.json", "Layers": ["layer.tar"]}]`, strings.Join(tags, `", "`)))
	Shell(c.t, fmt.Sprintf("cd %q; tar -cf %q manifest.json image.json layer.tar", dir, c.path(name+".tar")))
}

func podNetwork(nodeIndex int) string { return fmt.Sprintf("10.244.%d.0/24", nodeIndex+1) }

func (c *Cluster) newNode(name string, lastOctet, index int) *Machine {
	cgroups := makeCgroups(c.t)
	podMTU := 1500
	if c.config.Overlay {
		podMTU = 1450
	}
	return NewMachine(c.t, name, lastOctet, func(m *Machine) {
		for otherIndex, otherNode := range c.Nodes {
			if otherIndex != index && !c.config.Overlay {
				m.Shell("ip route add " + podNetwork(otherIndex) + " via " + otherNode.Address)
			}
		}
		programsDir := c.program("")
		const enterCgroups = `for cgroup in $CGROUPS; do echo $$ >"$cgroup/cgroup.procs"; done; exec "$@"`
		m.Run("node",
			"env", "-i", "PATH="+programsDir+":/usr/sbin:/usr/bin:/sbin:/bin", "CGROUPS="+strings.Join(cgroups, " "),
			"CLUSTER="+c.dir, "NODE="+name, "ADDRESS="+m.Address, "POD_NETWORK="+podNetwork(index), "IMAGE="+Image,
			fmt.Sprint("KUBEADM=", c.usesKubeadm), fmt.Sprint("POD_MTU=", podMTU),
			"CNI_PLUGINS="+filepath.Join(releaseCacheDir(c.config.Release), "debian/usr/lib/cni"),
			// The second "sh" is the script's $0.
			"sh", "-ec", enterCgroups, "sh",
			"unshare", "--cgroup", "--ipc", "--uts", "--pid", "--mount-proc", "--kill-child", "bash", "-c", nodeScript)
	})
}

// makeCgroups creates a node's cgroups below those of this process, so that the limits of the caller still apply.
func makeCgroups(t testing.TB) (created []string) {
	parents, err := currentCgroupDirs()
	product.Must(t, err)
	for hierarchy, parent := range parents {
		cgroup, err := os.MkdirTemp(parent, "headgate-node-") //nolint:usetesting // a cgroup, not a folder for files
		product.Must(t, err)
		t.Cleanup(func() {
			product.Eventually(t, func() error { // the last processes of the node may still be ending
				return exec.Command("find", cgroup, "-type", "d", "-delete").Run() //nolint:noctx // the test's context has ended
			})
		})
		if hierarchy == "cpuset" { // a new cpuset starts without any CPU or memory node
			for _, file := range []string{"/cpuset.cpus", "/cpuset.mems"} {
				writeFile(t, cgroup+file, []byte(product.Read(t, parent+file)))
			}
		}
		created = append(created, cgroup)
	}
	return created
}

// AwaitNodes returns once the API servers and all nodes are ready. It also records each node's pod network in its Node.
func (c *Cluster) AwaitNodes(t testing.TB) {
	t.Helper()
	c.AwaitServers(t)
	for i, node := range c.Nodes {
		product.Within(t, StartTimeout, func() error {
			_, err := c.TryKubectl(fmt.Sprintf(`patch node %s --patch {"spec":{"podCIDR":%q}}`, node.Name, podNetwork(i)))
			return err
		})
	}
	c.Kubectl(t, "wait nodes --all --for=condition=Ready --timeout="+StartTimeout.String())
}
