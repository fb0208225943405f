// Package migration tests `headgate migrate`, which converts the configuration of other gateways. This file migrates 60 Ingresses from
// ingress-nginx under load, with a real API server and a plain nginx in place of ingress-nginx. The commands of the migration guides
// are tested in test/system/howto.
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

	"headgate/ops/compare"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/testlog"
)

const (
	oldAddress = "192.0.2.50"
	newAddress = "192.0.2.10"
)

func TestMain(m *testing.M) { apiserver.Main(m, product.Headgate) }

// The test runs both gateways side by side, moves the clients to headgate, rolls back, and moves them again. No request may fail.
func TestMigrationFromIngressNginx(t *testing.T) {
	addLoopbackAddresses(t, oldAddress, newAddress)
	site := startSite(t, nginxClass)
	admin := &operator{t: t, cluster: apiserver.Start(t), old: startOldGateway(t, site), edge: product.NewGateway(t, "")}
	admin.cluster.Apply(t, product.Read(t, "testdata/controller.yaml")+site.manifests)
	load := startClients(t, nginxClass)
	load.switchDNSTo(t, oldAddress) // waits until the clients have requested the whole site from the old gateway

	report := admin.runCLI(0, "migrate", "ingress-nginx", "--kubeconfig", admin.cluster.KubeconfigPath,
		"--set", "publish.addresses="+newAddress)
	admin.assertContains(report, "60 Ingresses: 60 alike")
	admin.install(newAddress)
	// compare runs two comparisons, each of which requests every path over both HTTP and HTTPS:
	//   - 280 requests for 140 paths from the rules: two paths for each of the 50 prefix rules, and four for each of the 10 regex rules.
	//   - 120 requests for 60 paths from the access log: one path for each Ingress.
	// The pods send a random X-Nonce header, which the report must mention without counting it as a difference.
	admin.assertContains(admin.compare(), "280: 280 alike, 0 different", "120: 120 alike, 0 different", "header X-Nonce")
	admin.checkCompareFindsDifference()
	if addresses := admin.statusAddresses("plain0"); len(addresses) > 0 {
		t.Errorf("headgate wrote %v into the status while it ran side by side", addresses)
	}

	admin.changeStatusEnabled("false", "true")
	admin.restart()
	product.Until(t, "the status names headgate", func() bool { return slices.Equal(admin.statusAddresses("plain0"), []string{newAddress}) })
	load.switchDNSTo(t, newAddress)

	// headgate is restarted while the clients still use it.
	admin.changeStatusEnabled("true", "false")
	admin.restart()
	load.switchDNSTo(t, oldAddress)

	load.switchDNSTo(t, newAddress)
	admin.old.stop()
	load.switchDNSTo(t, newAddress) // waits for more requests, now without the old gateway
	load.finish(t)
}

func addLoopbackAddresses(t *testing.T, addresses ...string) {
	t.Helper()
	if !netns.Inside() {
		t.Fatal("no network namespace could be made, and the addresses of the gateways must not be added to this machine")
	}
	for _, address := range addresses {
		if out, err := exec.Command("ip", "address", "replace", address+"/32", "dev", "lo").CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
}

// operator plays the administrator who carries out the migration. edge is the headgate host, in whose directory all commands run.
type operator struct {
	t       *testing.T
	cluster *apiserver.Cluster
	old     oldGateway
	edge    *product.Gateway
}

func (o *operator) install(addresses ...string) {
	edge := o.edge
	o.cluster.Apply(o.t, product.Read(o.t, edge.Path("headgate-migration/rbac.yaml")))
	product.Replace(o.t, edge.Config, product.Read(o.t, edge.Path("headgate-migration/headgate.yaml")))
	withPort := func(port string) string {
		return strings.Join(addresses, ":"+port+",") + ":" + port
	}
	// Use the generated file unchanged. Environment variables override the settings that differ from a packaged installation.
	edge.Env = append(edge.Env, "HEADGATE_PROXY_MODE=managed", "HEADGATE_PROXY_WORKERPROCESSES=2",
		"HEADGATE_KUBECONFIG="+o.cluster.ServiceAccountKubeconfig(o.t, "headgate-system", "headgate"),
		"HEADGATE_STATEDIR="+edge.StateDir, "HEADGATE_RUNTIMEDIR="+edge.RuntimeDir,
		"HEADGATE_LISTENERS_HTTP="+withPort("80"), "HEADGATE_LISTENERS_HTTPS="+withPort("443"))
	edge.Start()
	o.t.Cleanup(o.stopProxyWithDaemon)
	edge.Settle(o.t)
	o.runCLI(0, "status", "--wait")
}

func (o *operator) restart() {
	o.edge.Stop()
	o.edge.Start()
	o.edge.Settle(o.t)
}

func (o *operator) compare() string {
	product.Replace(o.t, o.edge.Path("access.log"), product.Read(o.t, o.old.accessLog))
	return o.runCLI(0, "compare", "--old", oldAddress, "--new", newAddress, "--class", "nginx") +
		o.runCLI(0, "compare", "--old", oldAddress, "--new", newAddress, "--access-log", "access.log")
}

func (o *operator) runCLI(wantExitCode int, args ...string) string {
	o.t.Helper()
	cmd := o.edge.Command(args...)
	switch args[0] {
	case "migrate": // drop the --config flag, because headgate.yaml does not exist yet
		cmd.Args = append(cmd.Args[:1], args...)
	case "compare":
		cmd.Args = append(cmd.Args, "--rate", "2000", "--timeout", product.WaitTimeout.String())
	}
	var errOut testlog.Buffer
	cmd.Dir, cmd.Stderr = o.edge.Dir, &errOut
	out, err := cmd.Output()
	if cmd.ProcessState.ExitCode() != wantExitCode {
		o.t.Fatalf("headgate %s: %v, want exit code %d\n%s%s", args, err, wantExitCode, out, &errOut)
	}
	if strings.Contains(string(out)+errOut.String(), querySecret) {
		o.t.Errorf("headgate %s printed the value of a query:\n%s%s", args, out, &errOut)
	}
	return string(out)
}

// stopProxyWithDaemon arranges for nginx to stop at the end of the test. By default, nginx outlives the daemon, as it does under systemd.
// So this method restarts the daemon with a flag that makes it stop nginx when the daemon itself is stopped.
func (o *operator) stopProxyWithDaemon() {
	o.edge.Stop()
	o.edge.Start("--stop-proxy-with-daemon")
	o.edge.Settle(o.t)
}

func (o *operator) assertContains(output string, texts ...string) {
	o.t.Helper()
	for _, text := range texts {
		if !strings.Contains(output, text) {
			o.t.Errorf("no %q in:\n%s", text, output)
		}
	}
}

// checkCompareFindsDifference adds a redirecting Ingress that only headgate serves, and that the clients do not request. The old
// gateway responds with 200 from its default server, so `headgate compare` must report a difference.
func (o *operator) checkCompareFindsDifference() {
	t := o.t
	t.Helper()
	redirecting := kind{name: "plain", annotations: "nginx.ingress.kubernetes.io/temporal-redirect: https://example.test/"}
	const unusedIndex = ingressesPerKind // The site has plain0 to plain9, so the new Ingress is plain10.
	o.cluster.Apply(t, redirecting.ingress(nginxClass, unusedIndex))
	host := kinds[0].host(unusedIndex)
	wantRedirect := kind{status: 302}
	product.Eventually(t, func() error {
		return checkResponse(httpclient.To(newAddress).Transport(), "http://"+host, wantRedirect)
	})
	o.edge.Settle(t)
	var report compare.Report
	out := o.runCLI(1, "compare", "--old", oldAddress, "--new", newAddress, "--host", host, "-o", "json")
	err := json.Unmarshal([]byte(out), &report)
	if !slices.ContainsFunc(report.Differences, func(d compare.Difference) bool {
		return d.Title() == "status 200 -> 302" && d.Objects[0].Name == "Ingress shop/plain10"
	}) {
		t.Error(errors.Join(err, errors.New(out)))
	}
}

func (o *operator) statusAddresses(ingress string) (addresses []string) {
	in, err := o.cluster.Client.NetworkingV1().Ingresses("shop").Get(o.t.Context(), ingress, metav1.GetOptions{})
	product.Must(o.t, err)
	for _, entry := range in.Status.LoadBalancer.Ingress {
		addresses = append(addresses, entry.IP)
	}
	return addresses
}

func (o *operator) changeStatusEnabled(from, to string) {
	o.t.Helper()
	text := product.Read(o.t, o.edge.Config)
	key := regexp.MustCompile(`(?m)^(status:.*\n(?:\s*#.*\n)*\s+enabled: )` + from)
	if !key.MatchString(text) {
		o.t.Fatalf("status.enabled is not %s:\n%s", from, text)
	}
	product.Replace(o.t, o.edge.Config, key.ReplaceAllString(text, "${1}"+to))
}
