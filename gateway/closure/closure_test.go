package closure_test

import (
	"fmt"
	"testing"

	"headgate/gateway/closure"
	"headgate/gateway/compose/composetest"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/snapshot"
)

// newSite serves an Ingress in the namespace shop, and a TCPRoute in the namespace db.
func newSite() *composetest.World {
	w := composetest.NewWorld()
	w.Spec("IngressClass us", "controller: headgate.io/ingress")
	w.Spec("Service shop/web", "ports: [{port: 80}]")
	w.Spec("Ingress shop/web", "ingressClassName: us",
		"rules: [{host: shop.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]")
	w.Spec("Service db/main", "ports: [{port: 5432}]")
	w.Spec("Gateway db/edge", "gatewayClassName: us", "listeners: [{name: sql, port: 5432, protocol: TCP}]")
	w.Spec("TCPRoute db/main", "parentRefs: [{name: edge}]", "rules: [{backendRefs: [{name: main, port: 5432}]}]")
	w.Spec("EdgePolicy platform/size", "proxy: {maxBodySize: 1MiB}")
	w.Spec("EdgePolicy platform/deny", "clients: {deny: [198.51.100.0/24]}")
	w.Spec("EdgePolicy platform/keys", "authenticate: [{apiKey: {secret: missing}}]")
	return w
}

func use(name string, namespaces ...string) edgepolicy.Default {
	return edgepolicy.Default{Policy: snapshot.Key{Namespace: "platform", Name: name}, Namespaces: namespaces}
}

func TestWhatAChangeOfTheDefaultPoliciesCloses(t *testing.T) {
	type policies = []edgepolicy.Default
	const (
		tcp  = "tcp port 5432 of TCPRoute db/main: it refuses all connections"
		typo = "shop.test/ of Ingress shop/web: there is no EdgePolicy platform/typo"
	)
	for name, c := range map[string]struct {
		before, after   policies
		change          func(*snapshot.Snapshot)
		closed, missing string
	}{
		"a harmless policy":      {after: policies{use("size")}},
		"a misspelt name":        {after: policies{use("typo")}, closed: tcp + " " + typo, missing: "platform/typo"},
		"a name without routes":  {after: policies{use("typo", "empty")}},
		"a name that was there":  {before: policies{use("typo")}, after: policies{use("typo"), use("size")}},
		"a corrected name":       {before: policies{use("typo")}, after: policies{use("size")}},
		"routes that are closed": {before: policies{use("keys")}, after: policies{use("keys"), use("typo")}},
		"a check on a TCP port":  {after: policies{use("deny")}, closed: tcp},
		"a name for further routes": {
			before: policies{use("typo", "db")}, after: policies{use("typo")}, closed: typo, missing: "platform/typo",
		},
		"another closure beside a missing policy": {
			before: policies{use("typo", "shop")}, after: policies{use("typo", "shop"), use("deny")}, closed: tcp,
		},
		"a missing Secret": {
			after: policies{use("keys", "shop")}, closed: "shop.test/ of Ingress shop/web: EdgePolicy platform/keys cannot be served",
		},
		"unreadable policies": {after: policies{use("typo", "shop")}, closed: typo, change: func(s *snapshot.Snapshot) {
			s.UnreadableKinds = []snapshot.Unread{{Kind: snapshot.KindEdgePolicy, Message: "forbidden"}}
		}},
		"an undecodable policy": {after: policies{use("typo", "shop")}, closed: typo, change: func(s *snapshot.Snapshot) {
			s.Faults = []snapshot.Fault{{Kind: snapshot.KindEdgePolicy, Key: use("typo").Policy, Message: "not valid"}}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			w := newSite()
			if c.change != nil {
				c.change(w.Snapshot)
			}
			w.Options.Policies = c.before
			before := w.Build()
			w.Options.Policies = c.after
			after := w.FromScratch()
			closed := closure.Between(before, after)
			if got := fmt.Sprint(closed); got != "["+c.closed+"]" {
				t.Errorf("closed: %s, want [%s]", got, c.closed)
			}
			if got := fmt.Sprint(closure.MissingPolicies(before, after, w.Snapshot, closed)); got != "["+c.missing+"]" {
				t.Errorf("missing: %s, want [%s]", got, c.missing)
			}
		})
	}
}

func TestARouteThatDisappearsIsClosed(t *testing.T) {
	w := newSite()
	before := w.Build()
	w.Spec("Ingress shop/web", "ingressClassName: them")
	if got := fmt.Sprint(closure.Between(before, w.Build())); got != "[shop.test/ of Ingress shop/web: it is not served]" {
		t.Errorf("closed: %s", got)
	}
}
