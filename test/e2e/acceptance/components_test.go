package acceptance

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"headgate/api/admin"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

func failedComponents(s admin.Status) (names []string) {
	for _, c := range s.FailedComponents {
		names = append(names, c.Name)
	}
	return names
}

// Three optional components fail at startup: both metrics ports are in use, and the ACME CA file is missing.
// The daemon must keep running, name the settings in its status, and start the components once the causes are gone.
func TestComponentsThatCannotStartAreReportedAndRetried(t *testing.T) {
	t.Parallel()
	g := product.NewGateway(t, "")
	remote := product.FreeAddress(t)
	var occupied []net.Listener
	for _, address := range []string{g.Metrics, remote} {
		listener, err := net.Listen("tcp", address)
		product.Must(t, err)
		defer listener.Close()
		occupied = append(occupied, listener)
	}
	g.Configure(fmt.Sprintf(`metrics: {listen: %q, remote: {listen: %q, allow: [127.0.0.0/8]}}
acme: {email: ops@example.com, ca: "https://%s/directory", caFile: %q}`, g.Metrics, remote, product.FreeAddress(t), g.Path("ca.pem")))
	g.Start()

	if got, want := failedComponents(g.Settle(t)), []string{"metrics", "remote-metrics", "acme"}; !slices.Equal(got, want) {
		t.Fatalf("failed components %q, want %q", got, want)
	}
	status := g.Output("status")
	for _, key := range []string{"metrics.listen", "metrics.remote.listen", "acme.caFile"} {
		if !strings.Contains(status, key) {
			t.Errorf("the status does not name %s:\n%s", key, status)
		}
	}

	for _, listener := range occupied {
		product.Must(t, listener.Close())
	}
	product.Replace(t, g.Path("ca.pem"), string(testcert.CertificatePEM(testcert.Issue(nil, "root"))))
	g.Await(t, "all components have started", func(s admin.Status) bool { return len(s.Degraded()) == 0 })
	for _, address := range []string{g.Metrics, remote} {
		conn, err := net.Dial("tcp", address)
		product.Must(t, err)
		product.Must(t, conn.Close())
	}
}

// The address 192.0.2.77 does not belong to this host, so the remote metrics endpoint cannot listen on it.
func TestAnotherHostsMetricsAddressDoesNotStopTheDaemon(t *testing.T) {
	t.Parallel()
	g := product.NewGateway(t, `metrics: {listen: "", remote: {listen: "192.0.2.77:9793", allow: [192.0.2.0/24]}}`)
	g.Start()
	if got := failedComponents(g.Settle(t)); !slices.Equal(got, []string{"remote-metrics"}) {
		t.Errorf("failed components %q", got)
	}
}
