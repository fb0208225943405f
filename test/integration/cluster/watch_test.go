package cluster

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/gateway/snapshot"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/rbac"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

// testSnapshotFollowsCluster checks which objects a kubewatch.Source reads, and how it applies changes. Its snapshots are immutable,
// and an unchanged object keeps the same pointer from one snapshot to the next.
func testSnapshotFollowsCluster(t *testing.T, cluster *apiserver.Cluster) {
	shop, other, third := cluster.Namespace(t, "shop"), cluster.Namespace(t, "other"), cluster.Namespace(t, "third")
	cluster.Apply(t, ingress(shop, "a", "a.test")+ingress(other, "b", "b.test")+ingress(third, "c", "c.test")+fmt.Sprintf(`
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: headgate}
spec: {controller: headgate.io/ingress}
---
apiVersion: v1
kind: Service
metadata: {namespace: %[1]s, name: web}
spec: {ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {namespace: %[1]s, name: web-1, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
endpoints: [{addresses: [10.244.0.7]}]
ports: [{port: 8080, name: ""}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {namespace: %[1]s, name: names, labels: {kubernetes.io/service-name: web}}
addressType: FQDN
endpoints: [{addresses: [db.example.org]}]
---
apiVersion: v1
kind: Secret
metadata: {namespace: %[1]s, name: tls}
type: kubernetes.io/tls
data: {tls.crt: YQ==, tls.key: Yg==}
---
apiVersion: v1
kind: Secret
metadata: {namespace: %[1]s, name: opaque}
stringData: {a: b}
---
apiVersion: v1
kind: Secret
metadata: {namespace: %[2]s, name: default-tls}
type: kubernetes.io/tls
data: {tls.crt: YQ==, tls.key: Yg==}
`, shop, third))

	source, _ := startSource(t, kubewatch.Config{Kubeconfig: cluster.KubeconfigPath})
	s := awaitCurrentSnapshot(t, source)
	if findIngress(s, third, "c") == nil {
		t.Error("without a list of namespaces, all are read")
	}
	if slices.ContainsFunc(s.Secrets, func(o *snapshot.Secret) bool { return o.Type != "kubernetes.io/tls" }) {
		t.Errorf("only TLS Secrets are read, got %d", len(s.Secrets))
	}
	if !slices.ContainsFunc(s.Faults, func(f snapshot.Fault) bool {
		return f.Key == snapshot.Key{Namespace: shop, Name: "names"} && strings.Contains(f.Message, "FQDN")
	}) {
		t.Errorf("an EndpointSlice of type FQDN must be reported, got %v", s.Faults)
	}
	if got := source.APIServers(); !slices.Equal(got, []netip.Addr{netip.MustParseAddr("127.0.0.1")}) {
		t.Errorf("API servers %v", got)
	}
	if h := source.Health(); !h.Synced || len(h.Forbidden) > 0 {
		t.Errorf("health %+v", h)
	}

	t.Run("an update changes one pointer", func(t *testing.T) {
		before := awaitCurrentSnapshot(t, source)
		cluster.Apply(t, ingress(shop, "a", "changed.test"))
		after := awaitSnapshot(t, source, hasHost(shop, "a", "changed.test"))
		if findIngress(before, other, "b") != findIngress(after, other, "b") || before.Services[0] != after.Services[0] {
			t.Error("an unchanged object must keep its pointer")
		}
		if firstRuleHost(findIngress(before, shop, "a")) != "a.test" {
			t.Error("a snapshot must not change")
		}
	})
	t.Run("a deletion", func(t *testing.T) {
		cluster.Delete(t, ingress(shop, "a", "changed.test"))
		awaitSnapshot(t, source, hasHost(shop, "a", ""))
	})
	t.Run("an IngressClass changes live", func(t *testing.T) {
		cluster.Delete(t, "apiVersion: networking.k8s.io/v1\nkind: IngressClass\nmetadata: {name: headgate}\n")
		awaitSnapshot(t, source, func(s *snapshot.Snapshot) error {
			if len(s.IngressClasses) != 0 {
				return errors.New("the class is still there")
			}
			return nil
		})
		cluster.Apply(t,
			"apiVersion: networking.k8s.io/v1\nkind: IngressClass\nmetadata: {name: headgate}\nspec: {controller: example.org/other}\n")
		cluster.Apply(t, "apiVersion: networking.k8s.io/v1\nkind: IngressClass\nmetadata: {name: headgate, annotations: "+
			"{ingressclass.kubernetes.io/is-default-class: \"true\"}}\nspec: {controller: example.org/other}\n")
		awaitSnapshot(t, source, func(s *snapshot.Snapshot) error {
			if len(s.IngressClasses) != 1 || !s.IngressClasses[0].Default || s.IngressClasses[0].Controller != "example.org/other" {
				return fmt.Errorf("classes %+v", s.IngressClasses)
			}
			return nil
		})
	})
	t.Run("nothing happens, nothing changes", func(t *testing.T) {
		before := awaitCurrentSnapshot(t, source)
		if awaitCurrentSnapshot(t, source) != before {
			t.Error("an unchanged cluster must give the same snapshot")
		}
	})
	t.Run("some namespaces only", func(t *testing.T) {
		source, _ := startSource(t, kubewatch.Config{
			Kubeconfig: cluster.KubeconfigPath, Namespaces: []string{shop, other},
			Secrets: []snapshot.Key{{Namespace: third, Name: "default-tls"}}, // is read although its namespace is not listed
		})
		s := awaitCurrentSnapshot(t, source)
		if findIngress(s, other, "b") == nil || findIngress(s, third, "c") != nil {
			t.Errorf("ingresses %v", s.Ingresses)
		}
		var names []string
		for _, o := range s.Secrets {
			names = append(names, o.String())
		}
		if want := []string{shop + "/tls", third + "/default-tls"}; !slices.Equal(names, want) {
			t.Errorf("secrets %v, want %v", names, want)
		}
		cluster.Apply(t, ingress(shop, "late", "late.test"))
		awaitSnapshot(t, source, hasHost(shop, "late", "late.test"))
	})
}

func TestSnapshotSurvivesAPIServerOutage(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Start(t, apiserver.WithoutStreamingLists())
	shop := cluster.Namespace(t, "shop")
	cluster.FillPagesOfRoutesAndPods(t, shop)
	cluster.Apply(t, ingress(shop, "a", "a.test")+ingress(shop, "b", "b.test"))
	source, log := startSource(t, kubewatch.Config{Kubeconfig: cluster.KubeconfigPath})
	before := awaitCurrentSnapshot(t, source)
	const healthy, unhealthy = true, false
	awaitHealthy(t, source, healthy)

	cluster.Kill(t)
	awaitHealthy(t, source, unhealthy)
	if h := source.Health(); h.LastError != "connection refused" || h.Since.IsZero() || !h.Synced {
		t.Errorf("health %+v", h)
	}
	if s, ok := source.Snapshot(); !ok || s != before {
		t.Error("an outage must not change the snapshot")
	}
	// A source that starts during the outage has no snapshot yet, and reports the connection error.
	late, lateLog := startSource(t, kubewatch.Config{Kubeconfig: cluster.KubeconfigPath})
	product.Eventually(t, func() error {
		if _, ok := late.Snapshot(); ok || late.Health().LastError != "connection refused" {
			return fmt.Errorf("health %+v", late.Health())
		}
		return nil
	})
	if !strings.Contains(lateLog.String(), "the API server cannot be used: retrying") {
		t.Error("waiting must be logged")
	}

	cluster.Resume(t)
	cluster.Delete(t, ingress(shop, "b", "b.test"))
	cluster.Apply(t, ingress(shop, "c", "c.test"))
	awaitHealthy(t, source, healthy)
	after := awaitSnapshot(t, source, hasHost(shop, "c", "c.test"))
	awaitSnapshot(t, source, hasHost(shop, "b", ""))
	if findIngress(before, shop, "a") != findIngress(after, shop, "a") {
		t.Error("after a reconnect, an unchanged object must keep its pointer")
	}
	awaitCurrentSnapshot(t, late)
	if n := strings.Count(log.String(), "what was read last stays"); n != 1 { // a part of the log message about an outage
		t.Errorf("one outage must be logged once, was %d times", n)
	}
}

func awaitHealthy(t *testing.T, source *kubewatch.Source, want bool) {
	t.Helper()
	product.Eventually(t, func() error {
		if h := source.Health(); h.Healthy != want {
			return fmt.Errorf("health %+v", h)
		}
		return nil
	})
}

// testForbiddenReadIsReported removes the permission for EndpointSlices. The source must name the missing rule, and must not provide a
// snapshot until the rule is back.
func testForbiddenReadIsReported(t *testing.T, cluster *apiserver.Cluster) {
	kubeconfig := applyShippedRoles(t, cluster)
	const role = `
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: headgate-read}
rules:
- {apiGroups: [networking.k8s.io], resources: [ingresses, ingressclasses], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [services], verbs: [get, list, watch]}
`
	cluster.Apply(t, role)
	// The role above has replaced the shipped one. Wait until the API server enforces the change.
	endpointSlices := rbac.Rule{Group: "discovery.k8s.io", Resource: "endpointslices"}
	awaitDenied(t, clientOf(t, kubeconfig), endpointSlices, []string{"watch"})
	source, log := startSource(t, kubewatch.Config{Kubeconfig: kubeconfig})
	const advice = `run headgate bootstrap with your usual flags, which adds {apiGroups: ["discovery.k8s.io"], resources: ` +
		`[endpointslices], verbs: [list, watch]}`
	product.Eventually(t, func() error {
		h := source.Health()
		if len(h.Forbidden) == 0 || !strings.Contains(h.Forbidden[0], advice) {
			return fmt.Errorf("health %+v", h)
		}
		if !strings.Contains(log.String(), "resource=endpointslices") {
			return fmt.Errorf("the refusal is not logged: %s", log)
		}
		return nil
	})
	if _, ok := source.Snapshot(); ok {
		t.Error("there must be no snapshot while a required kind cannot be read")
	}
	cluster.Apply(t, role+`- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [get, list, watch]}`)
	product.Eventually(t, func() error {
		if _, ok := source.Snapshot(); !ok || len(source.Health().Forbidden) > 0 {
			return fmt.Errorf("health %+v", source.Health())
		}
		return nil
	})
}

// testKubeconfigIsReloaded replaces the kubeconfig of a running source. The source keeps its connection while the new file is
// malformed or is rejected by the API server, and switches once the file works. Meanwhile, the source's health explains why the file is
// not in use.
func testKubeconfigIsReloaded(t *testing.T, cluster *apiserver.Cluster) {
	shop := cluster.Namespace(t, "shop")
	cluster.Apply(t, ingress(shop, "a", "a.test"))
	originalPath := applyShippedRoles(t, cluster)
	path := copyKubeconfig(t, originalPath)
	source, log := startSource(t, kubewatch.Config{Kubeconfig: path})
	before := awaitCurrentSnapshot(t, source)
	firstClient := source.Client() // the source replaces its client when it switches to another kubeconfig

	damagedAt := time.Now()
	product.Replace(t, path, "apiVersion: v1\nkind: Config\nclusters: [")
	product.Eventually(t, func() error {
		if h := source.Health(); !strings.Contains(h.KubeconfigError, "cannot be read") || !h.Healthy {
			return fmt.Errorf("health %+v", h)
		}
		return nil
	})
	if since := source.Health().Since; since.Before(damagedAt) {
		t.Errorf("the kubeconfig was damaged at %s, but the problem is reported since %s", damagedAt, since)
	}
	cluster.Apply(t, ingress(shop, "b", "b.test"))
	awaitSnapshot(t, source, hasHost(shop, "b", "b.test"))

	validKubeconfig := product.Read(t, originalPath)
	_, afterTokenKey, _ := strings.Cut(validKubeconfig, "token: ")
	token, _, _ := strings.Cut(afterTokenKey, "\n")
	product.Replace(t, path, strings.Replace(validKubeconfig, token, "nonsense", 1))
	product.Eventually(t, func() error {
		if h := source.Health(); !strings.Contains(h.KubeconfigError, "refuses our credentials") || !h.Healthy {
			return fmt.Errorf("health %+v", h)
		}
		return nil
	})
	cluster.Apply(t, ingress(shop, "c", "c.test"))
	awaitSnapshot(t, source, hasHost(shop, "c", "c.test"))
	if source.Client() != firstClient {
		t.Error("a kubeconfig that does not work must not be used")
	}

	cluster.Apply(t, "apiVersion: v1\nkind: ServiceAccount\nmetadata: {namespace: headgate-system, name: second}\n"+
		"---\napiVersion: rbac.authorization.k8s.io/v1\nkind: ClusterRoleBinding\nmetadata: {name: second}\n"+
		"roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}\n"+
		"subjects: [{kind: ServiceAccount, namespace: headgate-system, name: second}]\n")
	product.Replace(t, path, product.Read(t, cluster.ServiceAccountKubeconfig(t, "headgate-system", "second")))
	product.Eventually(t, func() error {
		if h := source.Health(); source.Client() == firstClient || h.KubeconfigError != "" {
			return fmt.Errorf("health %+v", h)
		}
		return nil
	})
	cluster.Delete(t, "apiVersion: v1\nkind: ServiceAccount\nmetadata: {namespace: headgate-system, name: headgate}\n")
	cluster.Apply(t, ingress(shop, "d", "d.test"))
	after := awaitSnapshot(t, source, hasHost(shop, "d", "d.test"))
	if findIngress(before, shop, "a") != findIngress(after, shop, "a") {
		t.Error("with a new connection, an unchanged object must keep its pointer")
	}
	if strings.Contains(log.String(), token) {
		t.Error("the log contains a token")
	}
}

func testSourceWaitsForMissingKubeconfig(t *testing.T, cluster *apiserver.Cluster) {
	path := t.TempDir() + "/kubeconfig"
	source, _ := startSource(t, kubewatch.Config{Kubeconfig: path})
	product.Eventually(t, func() error {
		if h := source.Health(); !strings.Contains(h.KubeconfigError, "does not exist") {
			return fmt.Errorf("health %+v", h)
		}
		return nil
	})
	product.Replace(t, path, product.Read(t, cluster.KubeconfigPath))
	awaitCurrentSnapshot(t, source)
}
