package migration

import (
	"net/http"
	"slices"
	"testing"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// This test migrates an internal and a public ingress-nginx controller, each with its own IngressClass, to one headgate host under
// load. Both serve the same 60 hostnames from different pods, so the clients notice any response from the wrong class.
func TestTheMoveOfTwoControllers(t *testing.T) {
	external := class{name: "external", oldAddress: oldAddress, newAddress: newAddress, podNetwork: 1}
	internal := class{name: "internal", prefix: "internal-", oldAddress: "192.0.2.51", newAddress: "192.0.2.11", podNetwork: 2}
	r := &operator{t: t, cluster: apiserver.Start(t), edge: product.NewGateway(t, "")}
	r.cluster.Apply(t, product.Read(t, "testdata/two-controllers.yaml"))
	var olds []oldGateway
	var loads []*clients
	for _, c := range []class{external, internal} {
		addAddresses(t, c.oldAddress, c.newAddress)
		site := startSite(t, c)
		r.cluster.Apply(t, site.manifests)
		olds = append(olds, startOldGateway(t, site))
		loads = append(loads, startClients(t, c))
	}

	// Convert the configuration, install headgate, and compare it with each old gateway. "alike" means that they behave the same.
	report := r.headgate(0, "migrate", "ingress-nginx", "--kubeconfig", r.cluster.KubeconfigPath,
		"--class-address", "external="+external.newAddress, "--class-address", "internal="+internal.newAddress)
	r.expect(report, "120 Ingresses: 120 alike")
	r.install(external.newAddress, internal.newAddress)
	for _, c := range []class{external, internal} {
		r.expect(r.headgate(0, "compare", "--old", c.oldAddress, "--new", c.newAddress, "--class", c.name), "280: 280 alike, 0 different")
	}

	// Let headgate write the status of the Ingresses. Then move each class's clients over, and stop its old gateway.
	r.setStatus("false", "true")
	r.restart()
	for i, load := range loads {
		c := load.class
		product.Until(t, "the status has the address of class "+c.name, func() bool {
			return slices.Equal(r.published(c.prefix+"plain0"), []string{c.newAddress})
		})
		load.moveTo(t, c.newAddress)
		olds[i].stop()
		load.moveTo(t, c.newAddress) // waits for more requests, now without the old gateway
	}

	// An internal Ingress that is created after the move stays internal.
	later := kinds[0]
	r.cluster.Apply(t, later.ingress(internal, ofEachKind))
	url := "http://" + later.host(ofEachKind)
	product.Eventually(t, func() error {
		return get(httpclient.To(internal.newAddress).Transport(), url, kind{name: internal.prefix + later.name, status: http.StatusOK})
	})
	product.Must(t, get(httpclient.To(external.newAddress).Transport(), url, kind{status: http.StatusNotFound}))
	for _, load := range loads {
		load.finish(t)
	}
}
