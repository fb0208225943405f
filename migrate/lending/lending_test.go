package lending

import (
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

func TestAPartBorrowsEachPolicyThatMayApplyToIt(t *testing.T) {
	foreign := func(namespace, name, spec string) string {
		return "{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: SecurityPolicy, metadata: {namespace: " + namespace + ", name: " + name +
			"}, spec: {" + spec + "}}"
	}
	own := func(name string) string {
		return "{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {namespace: shop, name: " + name + "}}"
	}
	documents := split(t,
		foreign("shop", "by-name", "targetRefs: [{kind: HTTPRoute, name: other}, {kind: HTTPRoute, name: web}]"),
		foreign("shop", "single", "targetRef: {kind: HTTPRoute, name: web}"),
		foreign("blog", "by-label", "targetRefs: [{kind: HTTPRoute, name: x}], targetSelectors: [{kind: HTTPRoute, matchLabels: {a: b}}]"),
		foreign("edge", "across", "targetRef: {kind: HTTPRoute, namespace: shop, name: web}"),
		foreign("edge", "class", "targetRef: {kind: GatewayClass, name: public}"),
		foreign("shop", "elsewhere", "targetRef: {kind: HTTPRoute, name: unrelated}"),
		foreign("wiki", "namesake", "targetRef: {kind: HTTPRoute, name: web}"),
		foreign("shop", "replaced", "targetRef: {kind: HTTPRoute, name: gone}"),
		own("login"), own("configured"), own("unused"),
	)
	route := "{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, " +
		"metadata: {namespace: shop, name: web, annotations: {headgate.io/policies: login}}}"
	var got []string
	for _, at := range New(documents, []byte("use: shop/configured, replaces: SecurityPolicy/shop/replaced")).Find(split(t, route)) {
		got = append(got, documents[at].Key.Name)
	}
	if want := []string{"by-name", "single", "by-label", "across", "class", "replaced", "login", "configured"}; !slices.Equal(got, want) {
		t.Errorf("the route borrows %q, want %q", got, want)
	}
}
