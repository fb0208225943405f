package lending

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"headgate/sync/source/manifests"
)

func split(t *testing.T, documents ...string) []manifests.Raw {
	t.Helper()
	raw, fault := manifests.Split("site.yaml", []byte(strings.Join(documents, "\n---\n")))
	if fault != nil {
		t.Fatal(fault.Message)
	}
	return raw
}

func service(name, serviceType string) string {
	return "{apiVersion: v1, kind: Service, metadata: {namespace: " + name + ", name: " + name + "}, spec: {type: " + serviceType + "}}"
}

func TestAPartThatTakesAnAddressBorrowsAllLoadBalancers(t *testing.T) {
	lender := New(split(t, service("mail", "LoadBalancer")), nil)
	for serviceType, want := range map[string]int{"LoadBalancer": 1, "ClusterIP": 0} {
		if lent := lender.Find(split(t, service("db", serviceType))); len(lent) != want {
			t.Errorf("a part with a Service of type %s borrows %d documents, want %d", serviceType, len(lent), want)
		}
	}
}

func TestAGatewayBorrowsEachPolicyThatMayConcernIt(t *testing.T) {
	object := func(apiVersion, kind string) func(namespace, name, spec string) string {
		return func(namespace, name, spec string) string {
			return fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {namespace: %s, name: %s}, spec: {%s}}",
				apiVersion, kind, namespace, name, spec)
		}
	}
	foreign, own := object("gateway.envoyproxy.io/v1alpha1", "SecurityPolicy"), object("headgate.io/v1alpha1", "EdgePolicy")
	documents := split(t,
		foreign("shop", "by-name", "targetRef: {kind: Gateway, name: web}"),
		foreign("shop", "by-label", "targetSelectors: [{kind: Gateway, matchLabels: {a: b}}]"),
		foreign("legacy", "replaced", "targetRef: {kind: HTTPRoute, name: gone}"),
		foreign("wiki", "namesake", "targetRef: {kind: Gateway, name: web}"),
		own("shop", "login", ""), own("shop", "configured", ""), own("shop", "unused", ""),
	)
	gateway := "{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, " +
		"metadata: {namespace: shop, name: web, annotations: {headgate.io/policies: login}}}"
	var got []string
	for _, at := range New(documents, []byte("use: shop/configured, replaces: SecurityPolicy/legacy/replaced")).Find(split(t, gateway)) {
		got = append(got, documents[at].Key.Name)
	}
	if want := []string{"by-name", "by-label", "replaced", "login", "configured"}; !slices.Equal(got, want) {
		t.Errorf("the Gateway borrows %q, want %q", got, want)
	}
}
