package boot

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"headgate/test/kit/kubelab"
	"headgate/test/kit/markdown"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

const (
	controlPlaneGuide = "operations/control-plane.md"
	hostProcedures    = "operations/hosts.md"
)

// kubeadmSite has a third edge host, which is not among the edges until it is added.
type kubeadmSite struct {
	*clusterSite
	spare *host
}

// TestKubeadm follows the manual from bare machines to an application with HTTPS, and on to the removal of headgate.
func TestKubeadm(t *testing.T) {
	if *kubernetesRelease == "" {
		t.Skip("it needs a complete cluster: make test-kubernetes and make test-matrix run it")
	}
	needs.OrSkip(t, kubelab.CheckCgroups())
	product.Must(t, kubelab.Download(t.Context(), *kubernetesRelease))
	_, err := kubelab.DownloadEtcd(t.Context())
	product.Must(t, err)
	if runInOwnProcess(t) {
		return
	}
	site := bootSite(t, kubelab.NewForKubeadm(t, kubelab.Config{Release: *kubernetesRelease, Servers: 2, Nodes: 1}), 3)
	s := kubeadmSite{clusterSite: site, spare: site.edges[2]}
	s.edges = s.edges[:2]
	runStages(t, []stage{
		{"start the edge hosts", s.startEdgeHosts},
		{"install Kubernetes", s.installKubernetes},
		{"publish an application", s.publishApplication},
		{"add a host", s.addHost},
		{"remove a host", s.removeHost},
		{"uninstall from the hosts", s.uninstallFromHosts},
		{"uninstall from the cluster", s.uninstallFromCluster},
	})
}

// codeBlocks returns the blocks of a section of the manual, with the lab's addresses.
func (s kubeadmSite) codeBlocks(t *testing.T, page, section, language string) []markdown.Block {
	t.Helper()
	blocks, _ := markdown.Split(strings.ReplaceAll(product.Read(t, s.lab.source()+"/docs/"+page), "192.0.2.", "10.77.0."))
	blocks = slices.DeleteFunc(blocks, func(b markdown.Block) bool { return b.Section != section || b.Language != language })
	if len(blocks) == 0 {
		t.Fatalf("%s#%s has no %s block", page, section, language)
	}
	return blocks
}

func (s kubeadmSite) follow(t *testing.T, page, section string) {
	t.Helper()
	for _, block := range s.codeBlocks(t, page, section, "sh") {
		script := block.Text
		// The lab lacks the guide's third API server, so this command exits with 1 as soon as it has noticed. The reader's shell ignores that.
		if strings.Contains(script, "headgate vip status | grep") {
			script = "set +o pipefail\n" + script
		}
		s.runOnWorkstation(t, script)
	}
}

func (s kubeadmSite) startEdgeHosts(t *testing.T) {
	s.follow(t, controlPlaneGuide, "start-the-edge-hosts")
	s.awaitOnEdges(t, "headgate vip status", ".21:6443: DOWN")
	s.runOnEdges(t, "headgate status --wait && headgate doctor")
}

func (s kubeadmSite) installKubernetes(t *testing.T) {
	block := func(language string) string {
		return s.codeBlocks(t, controlPlaneGuide, "install-kubernetes", language)[0].Text
	}
	output, kubeconfig := s.cluster.KubeadmInit(t, block("yaml"), block("sh"))
	s.workstation.write(t, "/root/.kube/config", kubeconfig)
	joins := regexp.MustCompile(`kubeadm join `+controlPlaneVIP+`:6443 (.*\\\n)*.*`).FindAllString(output, -1)
	if len(joins) != 2 {
		t.Fatalf("want a command for servers and one for workers that join through the VIP:\n%s", output)
	}
	s.cluster.Kubectl(t, "wait node/cp1 --for=jsonpath={.spec.podCIDR}=10.244.0.0/24 --timeout=4m")
	s.cluster.Kubeadm(t, s.cluster.Nodes[0], joins[1])
	s.cluster.Kubeadm(t, s.cluster.Servers[1], joins[0])
	s.awaitOnEdges(t, "headgate vip status", ".22:6443: ready")
	product.AwaitText(t, "--shutdown-delay-duration=5s", func() string {
		pod, _ := s.cluster.TryKubectl("-n kube-system get pod kube-apiserver-cp2 -o yaml")
		return pod
	})
}

func (s kubeadmSite) publishApplication(t *testing.T) {
	s.follow(t, controlPlaneGuide, "connect-headgate-to-the-cluster")
	s.deploy(t, "shop")
	s.follow(t, controlPlaneGuide, "publish-an-application")
	s.awaitShop(t)
	awaitIssuedCertificate(t, applicationVIP)
}

// editMembers stands in for the editor with which a reader changes the list that init has written.
func (s kubeadmSite) editMembers(t *testing.T, substitution string) {
	t.Helper()
	for _, edge := range s.edges {
		edge.mustRun(t, "sed -i '/members: /"+substitution+"' /etc/headgate/headgate.yaml")
	}
}

func (s kubeadmSite) addHost(t *testing.T) {
	s.runOnWorkstation(t, "install unpacked/usr/bin/headgate /usr/local/bin")
	s.editMembers(t, `s/]/, "`+s.spare.address+`"]/`)
	s.follow(t, hostProcedures, "add-a-host")
	awaitIssuedCertificate(t, s.spare.address)
	s.awaitOnEdges(t, "headgate vip status", "edge3")
	s.spare.mustRun(t, "headgate vip move "+applicationVIP+" edge3 && headgate vip move control-plane edge3")
	s.awaitShop(t)
	s.cluster.Kubectl(t, "get nodes")
}

func (s kubeadmSite) removeHost(t *testing.T) {
	s.editMembers(t, `s/, "`+s.spare.address+`"//`)
	s.follow(t, hostProcedures, "remove-a-host")
	assertUninstalled(t, s.spare)
	s.awaitShop(t)
	for _, edge := range s.edges {
		if out := edge.mustRun(t, "headgate status && headgate doctor"); strings.Contains(out, "edge3") ||
			strings.Contains(out, s.spare.address) {
			t.Errorf("%s still misses the removed host:\n%s", edge.name, out)
		}
	}
	product.AwaitText(t, "Unauthorized", func() string {
		return scriptOutput(t, s.workstation, "kubectl --kubeconfig /root/kubeconfigs/edge3.kubeconfig get --raw /api")
	})
}

func assertUninstalled(t *testing.T, h *host) {
	t.Helper()
	h.mustRun(t, "rm /root/headgate_*.deb")
	h.assertPurged(t)
	h.mustFail(t, "systemctl is-enabled nginx")
	network := h.mustRun(t, "ip address; ip route; nft list tables")
	for _, leftover := range []string{applicationVIP + "/", controlPlaneVIP + "/", "10.244.", "headgate"} {
		if strings.Contains(network, leftover) {
			t.Errorf("%s still has %s:\n%s", h.name, leftover, network)
		}
	}
}

func (s kubeadmSite) uninstallFromHosts(t *testing.T) {
	s.follow(t, hostProcedures, "uninstall-headgate-from-the-hosts")
	for _, edge := range s.edges {
		assertUninstalled(t, edge)
	}
}

func (s kubeadmSite) uninstallFromCluster(t *testing.T) {
	s.runOnWorkstation(t, "kubectl config set-cluster kubernetes --server https://"+s.cluster.Servers[0].Address+`:6443
		kubectl -n shop create rolebinding headgate-secrets --clusterrole=headgate-secrets --serviceaccount=headgate-system:headgate`)
	blocks := s.codeBlocks(t, hostProcedures, "uninstall-headgate-from-the-cluster", "sh")
	for _, block := range blocks {
		// Only the last block may delete certificates and policies.
		s.runOnWorkstation(t, "kubectl get edgepolicies -A; kubectl -n headgate-acme get secrets -o name | grep secret/\n"+block.Text)
	}
	objects := s.runOnWorkstation(t, `kubectl get "$(kubectl api-resources --verbs delete -o name | grep -v ^events | paste -sd,)" -A -o name
		kubectl -n shop get ingress web -o jsonpath={.status}`)
	for line := range strings.Lines(objects) {
		if strings.Contains(line, "headgate") || strings.Contains(line, applicationVIP) {
			t.Errorf("the cluster still has %s", line)
		}
	}
}
