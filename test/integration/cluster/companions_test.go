package cluster

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"headgate/component/clusters/companion"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/rbac"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
	"headgate/test/kit/testlog"
)

// companionFixture is a cluster that was prepared with `headgate bootstrap --endpoints-only --companions`.
type companionFixture struct {
	*apiserver.Cluster
	namespace  string
	edgeClient kubernetes.Interface // has the permissions of headgate's ServiceAccount
}

// companionHost runs the companion controller of one edge host, fed by a real watch as in the daemon.
type companionHost struct {
	*companion.Reconciler
	backends atomic.Pointer[[]*reach.Backend] // the Service ports for which this host needs a companion
	changed  chan struct{}                    // signals a change of backends
}

// Port 53 is UDP, and all other ports are TCP.
func (h *companionHost) setNeededPorts(namespace, service string, ports ...uint16) {
	var backends []*reach.Backend
	for _, port := range ports {
		settings := reach.BackendSettings{Service: snapshot.Key{Namespace: namespace, Name: service}, Port: port, UDP: port == 53}
		backends = append(backends, &reach.Backend{BackendSettings: settings, NeedsCompanion: true})
	}
	h.backends.Store(&backends)
	h.changed <- struct{}{}
}

// The hosts elect a leader through a Lease, so the first host leads.
func (f companionFixture) startHost(t *testing.T, name string) *companionHost {
	source, _ := startSource(t, kubewatch.Config{Kubeconfig: f.KubeconfigPath})
	awaitCurrentSnapshot(t, source)

	h := &companionHost{changed: make(chan struct{}), Reconciler: companion.New(companion.Config{
		Client: func() kubernetes.Interface { return f.edgeClient }, Lease: defaultRoleOptions().CompanionLease(), Identity: name,
		Changed: func() {}, Logger: newTestLogger(t, &testlog.Buffer{}),
		HeadStart: time.Millisecond,
		Linger:    50 * time.Millisecond,
	})}
	h.backends.Store(new([]*reach.Backend))
	runInBackground(t, func(ctx context.Context) error {
		h.Run(ctx)
		return nil
	})
	runInBackground(t, func(ctx context.Context) error {
		for {
			select {
			case <-ctx.Done():
				return nil
			case <-source.Changed():
			case <-h.changed:
			}
			objects, _ := source.Snapshot()
			const mainCluster = ""
			h.SetDemands(companion.DemandsOf(objects.Services, *h.backends.Load(), mainCluster))
		}
	})
	return h
}

func (f companionFixture) applyService(t *testing.T, name, selector string, targetPort int) {
	f.Apply(t, fmt.Sprintf(`
apiVersion: v1
kind: Service
metadata: {namespace: %s, name: %s, labels: {team: shop}}
spec:
  selector: {%s}
  ports: [{name: http, port: 80, targetPort: %d}, {name: dns, port: 53, protocol: UDP}, {name: admin, port: 9000}]
`, f.namespace, name, selector, targetPort))
}

// awaitCompanion waits until the companion of the Service "web" matches want, and returns it. want is the selector's app label
// followed by the target ports, such as "v1 8080 53", or "none" if there should be no companion.
func (f companionFixture) awaitCompanion(t *testing.T, want string) (found *corev1.Service) {
	t.Helper()
	product.Eventually(t, func() (err error) {
		found, err = f.Client.CoreV1().Services(f.namespace).Get(t.Context(), "headgate-np-web", metav1.GetOptions{})
		// After an error, Get returns an empty Service, so `found` is never nil.
		got := found.Spec.Selector["app"]
		for _, port := range found.Spec.Ports {
			got += " " + port.TargetPort.String()
		}
		if apierrors.IsNotFound(err) {
			got = "none"
		}
		if got != want {
			return fmt.Errorf("the companion is %q, want %q", got, want)
		}
		return nil
	})
	return found
}

func companionsAreMaintained(t *testing.T, cluster *apiserver.Cluster) {
	kubeconfig := filepath.Join(t.TempDir(), "green.kubeconfig")
	fixture := companionFixture{Cluster: cluster, namespace: cluster.Namespace(t, "shop")}
	flags := "--service-account headgate-system/green --endpoints-only --companions --namespaces " + fixture.namespace
	const exitOK = 0
	output := runBootstrap(t, cluster.KubeconfigPath, flags+" --out "+kubeconfig, exitOK, "created ValidatingAdmissionPolicyBinding")
	if strings.Contains(output, "IngressClass") || strings.Contains(output, "CustomResourceDefinition") {
		t.Errorf("--endpoints-only has created more than roles: %s", output)
	}
	runBootstrap(t, cluster.KubeconfigPath, flags, exitOK, "unchanged ValidatingAdmissionPolicy green-companions")
	options := rbac.From(newConfig("", []string{fixture.namespace}, "")).ForEndpoints()
	options.Companions = true
	awaitRoles(t, kubeconfig, rbac.Rules(options))
	fixture.edgeClient = clientOf(t, kubeconfig)
	awaitDenied(t, fixture.edgeClient, rbac.Rule{Namespace: fixture.namespace, Resource: "secrets"}, []string{"list"})
	fixture.applyService(t, "web", "app: v1", 8080)
	// The roles allow the account to write any Service in the namespace. A ValidatingAdmissionPolicy, which bootstrap has also created, limits
	// that to companions.
	product.Until(t, "the policy protects other Services from deletion", func() bool {
		return deniedByPolicy(fixture.edgeClient.CoreV1().Services(fixture.namespace).
			Delete(t.Context(), "web", metav1.DeleteOptions{DryRun: []string{"All"}}))
	})

	leader := fixture.startHost(t, "edge-1")
	// Wait for the Lease, so that edge-1 is certain to be the leader.
	product.Eventually(t, func() error {
		_, err := cluster.Client.CoordinationV1().Leases("headgate-system").Get(t.Context(), options.CompanionLease().Name, metav1.GetOptions{})
		return err
	})
	leader.setNeededPorts(fixture.namespace, "web", 80)
	firstCompanion := fixture.awaitCompanion(t, "v1 8080")
	if len(firstCompanion.Labels) != 1 { // only the label that marks it as a companion
		t.Errorf("the companion has the original's labels: %v", firstCompanion.Labels)
	}
	fixture.checkAdmissionPolicy(t, firstCompanion)

	// The companion has the ports that any of the hosts needs. Port 53 has no targetPort of its own, so its target is 53.
	follower := fixture.startHost(t, "edge-2")
	follower.setNeededPorts(fixture.namespace, "web", 53)
	fixture.awaitCompanion(t, "v1 8080 53")
	fixture.applyService(t, "web", "app: v2", 8081)
	updated := fixture.awaitCompanion(t, "v2 8081 53")
	if got, want := updated.Spec.Ports[0].NodePort, firstCompanion.Spec.Ports[0].NodePort; got != want {
		t.Errorf("the NodePort has changed from %d to %d", want, got)
	}
	product.Must(t, cluster.Client.CoreV1().Services(fixture.namespace).Delete(t.Context(), firstCompanion.Name, metav1.DeleteOptions{}))
	fixture.awaitCompanion(t, "v2 8081 53")

	// The follower no longer needs any port. The leader removes an unneeded port only while its view of the cluster is current, which
	// SetUpToDate declares.
	follower.setNeededPorts(fixture.namespace, "web")
	leader.SetUpToDate(true)
	fixture.awaitCompanion(t, "v2 8081")
	leader.setNeededPorts(fixture.namespace, "web")
	fixture.awaitCompanion(t, "none")
	fixture.checkRefusals(t, leader)
}

func deniedByPolicy(err error) bool {
	return err != nil && strings.Contains(err.Error(), "ValidatingAdmissionPolicy")
}

func (f companionFixture) checkAdmissionPolicy(t *testing.T, valid *corev1.Service) {
	services := f.edgeClient.CoreV1().Services(f.namespace)
	setGatewayOwner := func(s *corev1.Service) { s.OwnerReferences[0].Kind = "Gateway" }
	create := func(change func(*corev1.Service)) error {
		service := valid.DeepCopy()
		service.Name += "2"
		service.ResourceVersion = ""
		service.Spec.ClusterIP, service.Spec.ClusterIPs = "", nil
		service.Spec.Ports[0].NodePort = 0
		change(service)
		_, err := services.Create(t.Context(), service, metav1.CreateOptions{DryRun: []string{"All"}})
		return err
	}
	product.Must(t, create(func(*corev1.Service) {}))
	for name, change := range map[string]func(*corev1.Service){
		"another name":       func(s *corev1.Service) { s.Name = "database" },
		"no label":           func(s *corev1.Service) { s.Labels = nil },
		"no owner":           func(s *corev1.Service) { s.OwnerReferences = nil },
		"no selector":        func(s *corev1.Service) { s.Spec.Selector = nil },
		"externalIPs":        func(s *corev1.Service) { s.Spec.ExternalIPs = []string{"192.0.2.1"} },
		"another type":       func(s *corev1.Service) { s.Spec.Type = corev1.ServiceTypeLoadBalancer },
		"a Gateway as owner": setGatewayOwner,
	} {
		if err := create(change); !deniedByPolicy(err) {
			t.Errorf("the policy does not deny a Service with %s: %v", name, err)
		}
	}
	// Grant the roles with which headgate manages the Services of Gateways. The policy must then accept a Gateway as the owner too.
	f.Apply(t, string(rbac.YAML(rbac.Options{
		Namespaces: []string{f.namespace}, WritesStatus: true, GatewayServices: true, LeaseNamespace: "headgate-system", LeaseName: "edge-status",
		Account: rbac.Account{Namespace: "headgate-system", Name: "green"},
	}, "")))
	product.Eventually(t, func() error {
		return create(func(s *corev1.Service) {
			setGatewayOwner(s)
			s.Name = "shop-headgate"
			s.Spec = corev1.ServiceSpec{Ports: s.Spec.Ports}
		})
	})
	product.Until(t, "a made-up owner lifts no limit of a companion", func() bool { return deniedByPolicy(create(setGatewayOwner)) })
	product.Must(t, create(func(*corev1.Service) {}))
}

func (f companionFixture) checkRefusals(t *testing.T, h *companionHost) {
	f.applyService(t, "manual", "", 80)
	f.applyService(t, "taken", "app: taken", 80)
	f.applyService(t, "headgate-np-taken", "app: other", 80) // a user's Service that has the name of the companion of "taken"
	quotas := f.Client.CoreV1().ResourceQuotas(f.namespace)
	zeroNodePorts := corev1.ResourceList{corev1.ResourceServicesNodePorts: resource.MustParse("0")}
	quota := &corev1.ResourceQuota{Name: "ports", Spec: corev1.ResourceQuotaSpec{Hard: zeroNodePorts}}
	quota, err := quotas.Create(t.Context(), quota, metav1.CreateOptions{})
	product.Must(t, err)
	quota.Status = corev1.ResourceQuotaStatus{Hard: zeroNodePorts, Used: zeroNodePorts} // the test cluster runs no quota controller
	_, err = quotas.UpdateStatus(t.Context(), quota, metav1.UpdateOptions{})
	product.Must(t, err)
	product.Until(t, "the quota is enforced", func() bool {
		_, err := f.Client.CoreV1().Services(f.namespace).Create(t.Context(), &corev1.Service{
			ObjectMeta: metav1.ObjectMeta{Name: "trial"},
			Spec:       corev1.ServiceSpec{Type: corev1.ServiceTypeNodePort, Ports: []corev1.ServicePort{{Port: 80}}},
		}, metav1.CreateOptions{DryRun: []string{"All"}})
		return apierrors.IsForbidden(err)
	})
	for _, c := range []struct{ namespace, service, want string }{
		{f.namespace, "manual", "has no selector"},
		{f.namespace, "taken", "was not created by headgate"},
		{"default", "kubernetes", "headgate bootstrap --companions"}, // the account has no permissions in this namespace
		{f.namespace, "web", "ResourceQuota"},
	} {
		h.setNeededPorts(c.namespace, c.service, 80)
		product.Eventually(t, func() error {
			if got := h.Refusals()[snapshot.Key{Namespace: c.namespace, Name: c.service}]; !strings.Contains(got, c.want) {
				return fmt.Errorf("the refusal of %s is %q, want %q", c.service, got, c.want)
			}
			return nil
		})
	}
	// Without the quota, the host must create the companion of "web", which it has requested last.
	product.Must(t, quotas.Delete(t.Context(), quota.Name, metav1.DeleteOptions{}))
	f.awaitCompanion(t, "v2 8081")
	product.Until(t, "the refusal ends", func() bool { return len(h.Refusals()) == 0 })
}
