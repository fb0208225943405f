// Package migration follows docs/howto/from-ingress-nginx.md with a real API server, 60 Ingresses, and a plain nginx in place of
// ingress-nginx. It takes its commands from the page, and fails on one that it does not know.
package migration

import (
	"encoding/json"
	"errors"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/sync/answers/comparison"
	"headgate/test/cluster/harness"
	"headgate/test/netns"
	"headgate/test/product"
)

// The addresses of the page.
const (
	oldAddress = "192.0.2.50"
	newAddress = "192.0.2.10"
)

func TestMain(m *testing.M) { harness.Main(m, product.Headgate) }

func TestTheMoveFromIngressNginx(t *testing.T) {
	product.LookAt(t, "docs/howto")
	if !netns.Inside() {
		t.Fatal("no network namespace could be made, and the addresses of the page must not be added to this machine")
	}
	for _, address := range []string{oldAddress, newAddress} {
		if out, err := exec.Command("ip", "address", "replace", address+"/32", "dev", "lo").CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	site := startSite(t)
	r := &reader{t: t, page: product.Read(t, "../../docs/howto/from-ingress-nginx.md"), cluster: harness.Start(t), old: startOldGateway(t, site), edge: product.NewGateway(t, "")}
	r.cluster.Apply(t, controller+site.manifests)
	load := startClients(t, oldAddress)
	load.moveTo(t, oldAddress)

	r.expect(r.follow("1. Read the installation"), "60 Ingresses: 60 alike")
	r.follow("2. Run side by side")
	// Over http and https: two paths for a prefix and four for a regular expression, then one logged path of each Ingress.
	r.expect(r.follow("3. Compare"), "280: 280 alike, 0 different", "120: 120 alike, 0 different", "header X-Nonce")
	r.findsADifference()
	if addresses := r.published(); len(addresses) > 0 {
		t.Errorf("headgate wrote %v into the status while it ran side by side", addresses)
	}

	r.setStatus("false", "true")
	r.follow("4. Move")
	product.Until(t, "the status names headgate", func() bool { return slices.Equal(r.published(), []string{newAddress}) })
	load.moveTo(t, newAddress)

	// The way back. headgate restarts while it still has the clients.
	r.setStatus("true", "false")
	r.run("systemctl restart headgate")
	load.moveTo(t, oldAddress)

	load.moveTo(t, newAddress)
	r.follow("5. Remove ingress-nginx")
	load.moveTo(t, newAddress)
	load.stop()
	t.Logf("%d of %d requests failed; by gateway: %v", len(load.failures), load.sent, load.answered)
	if len(load.failures) > 0 {
		t.Errorf("the first failures:\n%s", strings.Join(load.failures[:min(10, len(load.failures))], "\n"))
	}
}

// reader does what the page says. Its working directory is that of the edge host.
type reader struct {
	t       *testing.T
	page    string
	cluster *harness.Cluster
	old     oldGateway
	edge    *product.Gateway
}

var shellBlock = regexp.MustCompile("(?s)```sh\n(.*?)```")

// follow runs the commands of a section, and returns their output.
func (r *reader) follow(heading string) (output string) {
	r.t.Helper()
	_, section, _ := strings.Cut(r.page, "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	blocks := shellBlock.FindAllStringSubmatch(section, -1)
	if len(blocks) == 0 {
		r.t.Fatalf("the page has no commands under %q", heading)
	}
	for _, block := range blocks {
		for line := range strings.Lines(block[1]) {
			output += r.run(strings.TrimSpace(line))
		}
	}
	return output
}

// run runs headgate itself, and does in its own way what kubectl, install and systemctl would.
func (r *reader) run(line string) string {
	t, edge, words := r.t, r.edge, strings.Fields(line)
	t.Helper()
	switch line {
	case "kubectl apply -f headgate-migration/rbac.yaml":
		r.cluster.Apply(t, product.Read(t, edge.Path(words[3])))
	case "install -m 640 -g headgate headgate.kubeconfig /etc/headgate/kubeconfig":
		edge.Env = append(edge.Env, "HEADGATE_KUBECONFIG="+r.cluster.ServiceAccountKubeconfig(t, "headgate-system", "headgate"))
	case "install -m 644 headgate-migration/headgate.yaml /etc/headgate/headgate.yaml":
		product.Replace(t, edge.Config, product.Read(t, edge.Path(words[3])))
		// The file stays as it was written. The environment says what is different on a host without the package.
		edge.Env = append(edge.Env, "HEADGATE_PROXY_MODE=managed", "HEADGATE_PROXY_WORKERPROCESSES=2",
			"HEADGATE_STATEDIR="+edge.StateDir, "HEADGATE_RUNTIMEDIR="+edge.RuntimeDir,
			"HEADGATE_LISTENERS_HTTP="+newAddress+":80", "HEADGATE_LISTENERS_HTTPS="+newAddress+":443")
	case "headgate doctor": // It judges the machine and its units, which test/doctor and test/boot set up.
	case "systemctl enable --now headgate-vip headgate":
		edge.Start()
		t.Cleanup(r.stopProxy)
		edge.Settle(t)
	case "systemctl restart headgate":
		edge.Stop()
		edge.Start()
		edge.Settle(t)
	case "kubectl -n ingress-nginx logs deployment/ingress-nginx-controller --tail 10000 > access.log":
		// Only the lines of the clients, which the first comparison would otherwise multiply.
		lines := slices.DeleteFunc(slices.Collect(strings.Lines(product.Read(t, r.old.accessLog))), func(l string) bool { return strings.Contains(l, "headgate-compare") })
		product.Replace(t, edge.Path("access.log"), strings.Join(lines, ""))
	case "kubectl -n ingress-nginx scale deployment ingress-nginx-controller --replicas 0":
		r.old.stop()
	default:
		if words[0] != "headgate" {
			t.Fatalf("the page says %q, which this test does not know", line)
		}
		return r.headgate(0, words[1:]...)
	}
	return ""
}

// headgate runs a command that must exit with the code, and returns its standard output.
func (r *reader) headgate(code int, args ...string) string {
	r.t.Helper()
	cmd := r.edge.Command(args...)
	switch args[0] {
	case "migrate": // It runs where there is no headgate.yaml yet.
		args[slices.Index(args, "~/.kube/config")] = r.cluster.KubeconfigPath
		cmd.Args = append(cmd.Args[:1], args...)
	case "compare":
		cmd.Args = append(cmd.Args, "--rate", "2000", "--timeout", product.Patience.String())
	}
	var errOut product.Log
	cmd.Dir, cmd.Stderr = r.edge.Dir, &errOut
	out, err := cmd.Output()
	if cmd.ProcessState.ExitCode() != code {
		r.t.Fatalf("headgate %s: %v, want exit code %d\n%s%s", args, err, code, out, &errOut)
	}
	if strings.Contains(string(out)+errOut.String(), token) {
		r.t.Errorf("headgate %s printed the value of a query:\n%s%s", args, out, &errOut)
	}
	return string(out)
}

// stopProxy ends the nginx that has outlived its daemons, as under systemd.
func (r *reader) stopProxy() {
	r.edge.Stop()
	r.edge.Start("--stop-proxy-with-daemon")
	r.edge.Settle(r.t)
}

func (r *reader) expect(output string, texts ...string) {
	r.t.Helper()
	for _, text := range texts {
		if !strings.Contains(output, text) {
			r.t.Errorf("no %q in:\n%s", text, output)
		}
	}
}

// findsADifference adds an Ingress that the old gateway lacks, so that its first server answers. The clients do not ask for it.
func (r *reader) findsADifference() {
	t := r.t
	t.Helper()
	r.cluster.Apply(t, kind{name: "plain", annotations: "nginx.ingress.kubernetes.io/temporal-redirect: https://example.test/"}.ingress(ofEachKind))
	host := kinds[0].host(ofEachKind)
	product.Eventually(t, func() error {
		return get(transportTo(newAddress), "http://"+host, kind{status: 302})
	})
	r.edge.Settle(t)
	var report comparison.Report
	out := r.headgate(1, "compare", "--old", oldAddress, "--new", newAddress, "--host", host, "-o", "json")
	err := json.Unmarshal([]byte(out), &report)
	if !slices.ContainsFunc(report.Differences, func(d comparison.Difference) bool {
		return d.Title() == "status 200 -> 302" && d.Objects[0].Name == "Ingress shop/plain10"
	}) {
		t.Error(errors.Join(err, errors.New(out)))
	}
}

func (r *reader) published() (addresses []string) {
	in, err := r.cluster.Client.NetworkingV1().Ingresses("shop").Get(r.t.Context(), "plain0", metav1.GetOptions{})
	product.Must(r.t, err)
	for _, entry := range in.Status.LoadBalancer.Ingress {
		addresses = append(addresses, entry.IP)
	}
	return addresses
}

// setStatus edits status.enabled in headgate.yaml.
func (r *reader) setStatus(from, to string) {
	r.t.Helper()
	text := product.Read(r.t, r.edge.Config)
	key := regexp.MustCompile(`(?m)^(status:.*\n(?:\s*#.*\n)*\s+enabled: )` + from)
	if !key.MatchString(text) {
		r.t.Fatalf("status.enabled is not %s:\n%s", from, text)
	}
	product.Replace(r.t, r.edge.Config, key.ReplaceAllString(text, "${1}"+to))
}
