package conditions

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"headgate/api/admin"
	"headgate/internal/health"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

func failRequests(t *testing.T, g *product.Gateway, hosts ...string) {
	t.Helper()
	g.Settle(t)
	g.Await(t, "the routes count as failing", func(s admin.Status) bool {
		for _, host := range hosts {
			g.HTTPClient().Get(t.Context(), "http://"+host+"/").Must(t)
		}
		return s.Conditions.CountByCode()[health.RouteFailing] == len(hosts)
	})
}

func TestAMissingServiceIsOneCauseWithOneName(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	g.Write("gone.yaml", strings.Replace(ingress("old", ""), "name: web", "name: gone", 1))
	failRequests(t, g, "old.test")
	unwanted := regexp.MustCompile(`RouteFailing|RouteUnavailable|route-closed|headgate status|PID`)
	for _, command := range []string{"status", "top --once", "explain http://old.test/", "routes old.test"} {
		output := g.Output(strings.Fields(command)...)
		mustContain(t, output, "BackendNotFound", "error")
		output, _, _ = strings.Cut(output, "FAILED IN 5 MIN") // The statistics of top use the reasons of the access log.
		if strings.Count(output, "create the Service") != 1 || strings.Count(output, "→") > 1 || unwanted.MatchString(output) {
			t.Errorf("%s does not show exactly one cause:\n%s", command, output)
		}
	}
	mustContain(t, strings.Split(g.Output("status"), "\n")[1], "create the Service")
}

func TestRefusingPodsAreOneCauseThatOutranksAHarmlessProblem(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	g.Write("typo.yaml", ingress("typo", `nginx.ingress.kubernetes.io/proxy-read-timeout: soon, nginx.ingress.kubernetes.io/limit-rps: "999"`))
	failRequests(t, g, "typo.test", "shop.test")
	if status := g.Output("status"); strings.Count(status, "Check targetPort") != 1 {
		t.Errorf("two routes to one Service are not one cause:\n%s", status)
	}
	mustContain(t, g.Output("status"), "connection-refused (error)", "typo.test", "shop.test")
	mustContain(t, g.Output("routes", "typo.test"), "connection-refused (error)", "InvalidAnnotation")
	mustContain(t, g.Output("routes", "typo.test", "-o", "json"), `"total": 1`, `"rate limit"`)
	mustContain(t, g.Output("routes"), "Ingress default/blog  no failures seen")
	mustContain(t, g.Output("routes", "other.test"), "no route serves")
	for command, want := range map[string]string{"routes": "blog.test", "backends": "default/web/80", "explain": "http://shop.test/"} {
		output, err := exec.CommandContext(t.Context(), product.Binary(), "__complete", command, "--config", g.Config, "").Output()
		product.Must(t, err)
		mustContain(t, string(output), want+"\n")
	}
}

func TestALoadBalancerWithoutAPoolIsNamedUnlessAnotherControllerHasIt(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	const service = "{apiVersion: v1, kind: Service, spec: {type: LoadBalancer, ports: [{port: 25}]"
	g.Write("balancers.yaml", service+"}, metadata: {name: mail}}",
		service+", loadBalancerClass: example.com/other}, metadata: {name: foreign-class}}",
		service+"}, metadata: {name: foreign-address}, status: {loadBalancer: {ingress: [{ip: 192.0.2.7}]}}}")
	g.Settle(t)
	for _, command := range []string{"services", "status"} {
		output := g.Output(command)
		mustContain(t, output, "default/mail", "there is no address pool", "loadBalancer.pools")
		if strings.Contains(output, "foreign-") {
			t.Errorf("%s lists a Service of another controller:\n%s", command, output)
		}
	}
	awaitOK(t, g)
}

func TestAFailingIngressIsOneSeriesWithItsNamespace(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	g.Write("two.yaml", ingress("two", "nginx.ingress.kubernetes.io/server-alias: alias.test"))
	failRequests(t, g, "two.test", "alias.test")
	metrics := httpclient.Get(t.Context(), "http://"+g.Metrics+"/metrics").Must(t).Body
	mustContain(t, metrics, `headgate_route_failing{ingress="default/two",kind="Ingress",namespace="default"} 1`)
	if n := strings.Count(metrics, "headgate_route_failing{"); n != 1 {
		t.Errorf("got %d series of failing routes, want 1", n)
	}
}
