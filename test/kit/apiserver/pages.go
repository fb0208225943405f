package apiserver

import (
	"fmt"
	"strings"
	"testing"
)

// MoreThanAPage is a number of objects that client-go needs two requests to list. Its informers behave differently from then on.
const MoreThanAPage = 520

// FillPages creates MoreThanAPage objects of a kind, whose other top-level fields are given as YAML. Their names begin with "filler-".
func (c *Cluster) FillPages(t testing.TB, apiVersion, kind, namespace, fields string) {
	t.Helper()
	var manifests strings.Builder
	for i := range MoreThanAPage {
		fmt.Fprintf(&manifests, "apiVersion: %s\nkind: %s\nmetadata: {namespace: %s, name: filler-%d}\n%s\n---\n",
			apiVersion, kind, namespace, i, fields)
	}
	c.Apply(t, manifests.String())
}

// FillPagesOfRoutesAndPods fills the pages of Ingresses and EndpointSlices with objects that headgate reads, but does not serve.
func (c *Cluster) FillPagesOfRoutesAndPods(t testing.TB, namespace string) {
	t.Helper()
	c.FillPages(t, "networking.k8s.io/v1", "Ingress", namespace, "spec: {ingressClassName: filler, rules: [{host: filler.test}]}")
	c.FillPages(t, "discovery.k8s.io/v1", "EndpointSlice", namespace, "addressType: IPv4\nendpoints: []")
}
