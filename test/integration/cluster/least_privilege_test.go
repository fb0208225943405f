package cluster

import (
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"headgate/gateway/snapshot"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/rbac"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

// leastPrivilegeFixture is a cluster that `headgate bootstrap` has prepared for the edge hosts edge1 and edge2.
type leastPrivilegeFixture struct {
	*apiserver.Cluster
	kubeconfigDir   string
	edge1Kubeconfig string
}

func secretsGrant(namespace string) string {
	return `
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: headgate-secrets, namespace: ` + namespace + `}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: headgate-secrets}
subjects: [{kind: ServiceAccount, namespace: headgate-system, name: headgate}]
---
`
}

func annotatedIngress(namespace, name, annotations string) string {
	return `
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {annotations: {` + annotations + `}, namespace: ` + namespace + `, name: ` + name + `}
spec:
  ingressClassName: headgate
  rules:
  - host: ` + name + `.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
`
}

// The subtests check the ways to restrict headgate's RBAC permissions. They share a cluster and depend on their order. The first one
// switches to the mode "--secrets granted", in which headgate reads Secrets only in namespaces that have a secretsGrant.
func TestLeastPrivilege(t *testing.T) {
	t.Parallel()
	f := leastPrivilegeFixture{Cluster: apiserver.Start(t), kubeconfigDir: filepath.Join(t.TempDir(), "kubeconfigs")}
	f.edge1Kubeconfig = filepath.Join(f.kubeconfigDir, "edge1.kubeconfig")
	runBootstrap(t, f.KubeconfigPath, "--hosts edge1,edge2 --out "+f.kubeconfigDir, 0, "can read every Secret of the cluster")
	awaitRoles(t, f.edge1Kubeconfig, rbac.Rules(defaultRoleOptions()))

	t.Run("a running host follows changes of its rights", f.hostFollowsPermissionChanges)
	t.Run("later runs keep the mode", f.grantedModeIsKept)
	t.Run("a new host serves what needs no forbidden Secret", f.newHostServes)
	t.Run("only statuses can be changed", f.onlyStatusesChange)
	t.Run("an old server gets a warning", f.oldServerGetsAWarning)
	t.Run("people read and write EdgePolicies", f.usersCanAccessEdgePolicies)
	t.Run("one token is revoked alone", f.tokenIsRevokedAlone)
}

func (f leastPrivilegeFixture) hostFollowsPermissionChanges(t *testing.T) {
	bank, certs, shop := f.Namespace(t, "bank"), f.Namespace(t, "certs"), f.Namespace(t, "shop")
	// Only shop has a grant. In certs, the Secret "default" will be the default certificate, which headgate may read without a grant.
	f.Apply(t, tlsSecretManifest(bank, "bank")+genericSecret(bank, "users", "Opaque", "one")+
		tlsSecretManifest(certs, "default")+tlsSecretManifest(certs, "private")+
		tlsSecretManifest(shop, "shop")+ingress(shop, "a", "a.test")+secretsGrant(shop))
	tlsSecret := func(name string) string { return name + " kubernetes.io/tls " }
	const usersSecret = "users Opaque one"
	allSecrets := hasSecrets(tlsSecret("bank"), usersSecret, tlsSecret("default"), tlsSecret("private"), tlsSecret("shop"))
	grantedSecrets := hasSecrets(tlsSecret("default"), tlsSecret("shop"))
	watchConfig := kubewatch.Config{
		Kubeconfig: f.edge1Kubeconfig, Recheck: 100 * time.Millisecond, Secrets: []snapshot.Key{{Namespace: certs, Name: "default"}},
		Writes: []kubewatch.Permission{{Verb: "patch", Resource: "services/status"}},
	}
	source, _ := startSource(t, watchConfig)
	source.Want([]snapshot.Key{{Namespace: bank, Name: "users"}}) // an Opaque Secret is read only on request
	awaitSnapshot(t, source, allSecrets)
	// The namespace shop has a grant, so its certificate must be in every snapshot on the way, even while the permissions change.
	awaitSecrets := func(want func(*snapshot.Snapshot) error) {
		t.Helper()
		awaitSnapshot(t, source, func(now *snapshot.Snapshot) error {
			if !slices.ContainsFunc(now.Secrets, func(o *snapshot.Secret) bool { return o.Name == "shop" }) {
				t.Fatal("the certificate of a granted namespace was missing for a moment")
			}
			return want(now)
		})
	}
	missingPermissions := func() string { return fmt.Sprint(source.Health().MissingPermissions) }
	unbind := func(name string) {
		product.Must(t, f.Client.RbacV1().ClusterRoleBindings().Delete(t.Context(), name, metav1.DeleteOptions{}))
	}

	// Switch to the mode "granted". bootstrap must warn about the Secrets without a grant.
	grantedModeFlags := "--secrets granted --set defaultCertificate=" + certs + "/default"
	runBootstrap(t, f.KubeconfigPath, grantedModeFlags, 0, "removed ClusterRoleBinding headgate-secrets", "count as missing")
	awaitSecrets(grantedSecrets)
	// Health().Forbidden lists only the denied watches of required kinds. A namespace without a grant is normal in this mode, so it must
	// appear in the snapshot's SecretGrants instead.
	if h := source.Health(); len(h.Forbidden) > 0 || !awaitCurrentSnapshot(t, source).SecretGrants.Forbids(bank) {
		t.Errorf("the connection must be healthy, and %s forbidden: %+v", bank, h)
	}
	if !source.ForbidsSecrets(t.Context(), bank) || source.ForbidsSecrets(t.Context(), shop) {
		t.Errorf("the webhook must learn that %s is granted, and that %s is not", shop, bank)
	}
	restarted, _ := startSource(t, watchConfig)
	product.Must(t, grantedSecrets(awaitCurrentSnapshot(t, restarted))) // even the first snapshot must be complete

	t.Log("a grant is added and withdrawn")
	f.Apply(t, secretsGrant(bank))
	awaitSecrets(hasSecrets(tlsSecret("bank"), usersSecret, tlsSecret("default"), tlsSecret("shop")))
	f.Delete(t, secretsGrant(bank))
	awaitSecrets(grantedSecrets)

	t.Log("deleted bindings are reported while the watches are open, and no certificate is lost")
	// The API server does not end an open watch when its permission is revoked. Only the watcher's periodic check can notice the loss.
	unbind("headgate-read")
	product.AwaitText(t, "watch ingresses", missingPermissions)
	// Also revoke the grant for shop. The watch on its Secrets stays open, so its certificate must stay in the snapshots.
	f.Delete(t, secretsGrant(shop))
	unbind("headgate-status")
	product.AwaitText(t, "patch services/status", missingPermissions)
	awaitSecrets(grantedSecrets)
	f.Apply(t, secretsGrant(shop))

	// Switch back to the mode "all". bootstrap must restore the bindings that were deleted above. It must also remove the empty role
	// headgate-no-secrets, to which the ClusterRoleBinding headgate-secrets refers only in the mode "granted".
	runBootstrap(t, f.KubeconfigPath, "--secrets all", 0, "removed ClusterRole headgate-no-secrets")
	awaitSnapshot(t, source, allSecrets)
	product.AwaitText(t, "[]", missingPermissions)

	t.Log("deleting only the binding for Secrets also selects the mode")
	unbind("headgate-secrets")
	runBootstrap(t, f.KubeconfigPath, "", 0, "only in the namespaces that you grant")
	awaitSecrets(grantedSecrets)
}

// grantedModeIsKept checks that neither a later bootstrap nor applying the default roles restores access to all Secrets.
func (f leastPrivilegeFixture) grantedModeIsKept(t *testing.T) {
	blog := f.Namespace(t, "blog")
	f.Apply(t, secretsGrant(blog))
	runBootstrap(t, f.KubeconfigPath, "--prune", 0, "only in the namespaces that you grant")
	client := clientOf(t, f.edge1Kubeconfig)
	awaitDenied(t, client, rbac.Rule{Resource: "secrets"}, []string{"get", "list", "watch"})
	awaitAllowed(t, client, rbac.Rule{Namespace: blog, Resource: "secrets"}, []string{"list"})

	// In this mode, the ClusterRoleBinding headgate-secrets refers to an empty role. Applying the default roles with kubectl would send this
	// patch, to point it at the role that reads all Secrets. That must fail, because the roleRef of a binding is immutable.
	bindToAllSecrets := []byte(`{"roleRef":{"name":"headgate-secrets"}}`)
	bindings := f.Client.RbacV1().ClusterRoleBindings()
	_, err := bindings.Patch(t.Context(), "headgate-secrets", types.MergePatchType, bindToAllSecrets, metav1.PatchOptions{})
	if !apierrors.IsInvalid(err) {
		t.Errorf("applying the default roles must not lift the limit: %v", err)
	}
	lines := runDoctor(t, defaultConfigWith(f.edge1Kubeconfig))
	report := fmt.Sprint(lines["rbac"], lines["token"])
	for _, want := range []string{"rules are granted", "Secrets: " + blog + "/*, headgate-acme/*", "delete secret headgate-host-edge1"} {
		if !strings.Contains(report, want) {
			t.Errorf("doctor does not say %q: %s", want, report)
		}
	}
}

// newHostServes checks that an unreadable Secret blocks only the Ingress that needs it, with a 503, until its namespace is granted.
func (f leastPrivilegeFixture) newHostServes(t *testing.T) {
	wiki := f.Namespace(t, "wiki")
	const prefix = "nginx.ingress.kubernetes.io/"
	f.Apply(t, annotatedIngress(wiki, "open", prefix+"permanent-redirect: 'https://example.com'")+
		annotatedIngress(wiki, "locked", prefix+"auth-type: basic, "+prefix+"auth-secret: users")+
		"apiVersion: v1\nkind: Secret\nmetadata: {name: users, namespace: "+wiki+"}\nstringData: {auth: 'ann:{PLAIN}sesame'}")
	f.Apply(t, "apiVersion: v1\nkind: Service\nmetadata: {name: web, namespace: "+wiki+"}\nspec: {ports: [{port: 80}]}")
	g := product.NewGateway(t, "manifests: []\npublish: {addresses: [192.0.2.10]}\nkubeconfig: "+f.edge1Kubeconfig)
	g.Start()
	g.Settle(t)
	product.Must(t, g.HTTPClient().Get(t.Context(), "http://open.test/").Expect(http.StatusMovedPermanently))
	product.Must(t, g.HTTPClient().Get(t.Context(), "http://locked.test/").Expect(http.StatusServiceUnavailable))
	awaitStatusAddresses(t, f.Cluster, wiki, "open", "192.0.2.10")

	locked, err := f.Client.NetworkingV1().Ingresses(wiki).Get(t.Context(), "locked", metav1.GetOptions{})
	product.Must(t, err)
	command := "kubectl -n " + wiki +
		" create rolebinding headgate-secrets --clusterrole=headgate-secrets --serviceaccount=headgate-system:headgate"
	awaitText(t, command, func() any { return listEvents(t, f.Cluster, wiki, string(locked.UID)) })
	f.Apply(t, secretsGrant(wiki))
	product.Eventually(t, func() error {
		return g.HTTPClient().Get(t.Context(), "http://locked.test/").Expect(http.StatusUnauthorized)
	})
}

// onlyStatusesChange checks the admission policies for headgate's account. Without them, the account could change an object's metadata
// through its status subresource, or edit the Events of other controllers.
func (f leastPrivilegeFixture) onlyStatusesChange(t *testing.T) {
	bank := f.Namespace(t, "bank")
	f.Apply(t, annotatedIngress(bank, "ledger", "allow: office"))
	f.Apply(t, "apiVersion: v1\nkind: Service\nmetadata: {name: ledger, namespace: "+bank+"}\nspec: {type: LoadBalancer, ports: [{port: 80}]}")
	f.Apply(t, fmt.Sprintf("apiVersion: v1\nkind: Event\nmetadata: {name: other, namespace: %s}\ninvolvedObject: {namespace: %[1]s}", bank))
	client := clientOf(t, f.edge1Kubeconfig)
	patch := func(path, body string) error {
		request := client.Discovery().RESTClient().Patch(types.MergePatchType).AbsPath(fmt.Sprintf(path, bank))
		return request.Param("dryRun", metav1.DryRunAll).Body([]byte(body)).Do(t.Context()).Error()
	}
	const ingressStatus = "/apis/networking.k8s.io/v1/namespaces/%s/ingresses/ledger/status"
	for _, path := range []string{ingressStatus, "/api/v1/namespaces/%s/services/ledger/status"} {
		product.Must(t, patch(path, `{"status":{"loadBalancer":{"ingress":[{"ip":"192.0.2.1"}]}}}`))
		for _, change := range []string{
			`"annotations":{"allow":"all"}`, `"labels":{"a":"b"}`, `"finalizers":["example.com/hold"]`,
			`"ownerReferences":[{"apiVersion":"v1","kind":"Pod","name":"gone","uid":"1"}]`,
		} {
			awaitText(t, "may change only the status", func() any { return patch(path, `{"metadata":{`+change+`}}`) })
		}
	}
	awaitText(t, "may change only the status", func() any { return patch(ingressStatus, `{"metadata":{"annotations":null}}`) })
	awaitText(t, "only its own Events", func() any { return patch("/apis/events.k8s.io/v1/namespaces/%s/events/other", `{}`) })

	// With this flag, headgate may manage the Services of Gateways. It must still be unable to delete any other Service.
	runBootstrap(t, f.KubeconfigPath, "--gateway-services", 0)
	awaitText(t, "that a Gateway owns", func() any {
		return client.CoreV1().Services(bank).Delete(t.Context(), "ledger", metav1.DeleteOptions{DryRun: []string{metav1.DryRunAll}})
	})
	checkGatewayServicesPolicy(t, client, bank)

	const warning = "can change the annotations of an Ingress"
	findings := func() string { return fmt.Sprint(runDoctor(t, defaultConfigWith(f.edge1Kubeconfig))["token"]) }
	if report := findings(); strings.Contains(report, warning) {
		t.Errorf("doctor warns although the policy is in force: %s", report)
	}
	policies := f.Client.AdmissionregistrationV1().ValidatingAdmissionPolicies()
	product.Must(t, policies.Delete(t.Context(), "headgate-status.headgate-system", metav1.DeleteOptions{}))
	product.AwaitText(t, warning, findings)
}

func checkGatewayServicesPolicy(t *testing.T, client kubernetes.Interface, namespace string) {
	const (
		services       = "/api/v1/namespaces/%s/services"
		endpointSlices = "/apis/discovery.k8s.io/v1/namespaces/%s/endpointslices"
		owner          = ", ownerReferences: [{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, name: shop, uid: u}]"
	)
	service := func(metadata, spec string) string {
		return "metadata: {name: " + metadata + "}\nspec: {ports: [{port: 80}], " + spec + "}"
	}
	slice := func(service, owner string) string {
		return "metadata: {name: extra, labels: {kubernetes.io/service-name: " + service + "}" + owner + "}\naddressType: IPv4"
	}
	for _, c := range []struct {
		path, object string
		allowed      bool
	}{
		{services, service("shop-headgate"+owner, ""), true},
		{services, service("shop-headgate", ""), false},
		{services, service("database"+owner, ""), false},
		{services, service("shop-headgate"+owner, "externalIPs: [198.51.100.7]"), false},
		{services, service("shop-headgate"+owner, "type: NodePort"), false},
		{services, service("shop-headgate"+owner, "selector: {app: ledger}"), false},
		{services, service("headgate-np-ledger, labels: {"+snapshot.CompanionLabel+": ledger}", "type: NodePort"), false},
		{endpointSlices, slice("shop-headgate", owner), true},
		{endpointSlices, slice("shop-headgate", ""), false},
		{endpointSlices, slice("ledger", owner), false},
	} {
		err := client.Discovery().RESTClient().Post().AbsPath(fmt.Sprintf(c.path, namespace)).Param("dryRun", metav1.DryRunAll).
			SetHeader("Content-Type", "application/yaml").Body([]byte(c.object)).Do(t.Context()).Error()
		if c.allowed && err != nil || !c.allowed && !deniedByPolicy(err) {
			t.Errorf("want allowed=%t, got %v for:\n%s", c.allowed, err, c.object)
		}
	}
}

// oldServerGetsAWarning simulates Kubernetes 1.29 with a proxy that hides the API of admission policies.
func (f leastPrivilegeFixture) oldServerGetsAWarning(t *testing.T) {
	target, err := url.Parse(f.URL)
	product.Must(t, err)
	forward := httputil.NewSingleHostReverseProxy(target)
	forward.Transport, err = rest.TransportFor(f.Config())
	product.Must(t, err)
	routes := http.NewServeMux()
	routes.Handle("/", forward)
	routes.Handle("/apis/admissionregistration.k8s.io/", http.NotFoundHandler())
	old := httptest.NewTLSServer(routes)
	defer old.Close()
	admin := kubeconfigWithServer(t, f.KubeconfigPath, old.URL,
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: old.Certificate().Raw}))
	runBootstrap(t, admin, "", 0, "WARNING ValidatingAdmissionPolicy headgate-status.headgate-system needs Kubernetes 1.30", "IngressClass")
	runBootstrap(t, admin, "--companions", 1, "companions need Kubernetes 1.30")
}

func (f leastPrivilegeFixture) usersCanAccessEdgePolicies(t *testing.T) {
	// The test cluster has no controller that aggregates ClusterRoles, so evaluate the aggregation selector of "view" here.
	view, err := f.Client.RbacV1().ClusterRoles().Get(t.Context(), "view", metav1.GetOptions{})
	product.Must(t, err)
	selector := metav1.FormatLabelSelector(&view.AggregationRule.ClusterRoleSelectors[0])
	aggregatedRoles, err := f.Client.RbacV1().ClusterRoles().List(t.Context(), metav1.ListOptions{LabelSelector: selector})
	product.Must(t, err)
	var verbs []string
	for _, role := range aggregatedRoles.Items {
		for _, rule := range role.Rules {
			if slices.Contains(rule.Resources, "edgepolicies") {
				verbs = append(verbs, rule.Verbs...)
			}
		}
	}
	if !slices.Equal(verbs, []string{"get", "list", "watch"}) {
		t.Errorf("the role view gets the verbs %v", verbs)
	}

	// The page's role is for the namespace shop, and its command binds the role to the group shop-team.
	f.Apply(t, "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop}\n---\n"+firstYAMLBlock(t, "applications/teams.md")+`---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {namespace: shop, name: edit-edge}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: edit-edge}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: shop-team}]
`)
	config := f.Config()
	config.Impersonate = rest.ImpersonationConfig{UserName: "ann", Groups: []string{"shop-team"}}
	for namespace, allowed := range map[string]bool{"shop": true, "default": false} {
		rule := rbac.Rule{Namespace: namespace, Group: "headgate.io", Resource: "edgepolicies"}
		awaitPermission(t, kubernetes.NewForConfigOrDie(config), rule, []string{"create", "patch", "delete"}, allowed)
	}
}

func (f leastPrivilegeFixture) tokenIsRevokedAlone(t *testing.T) {
	edge2 := filepath.Join(f.kubeconfigDir, "edge2.kubeconfig")
	// Keep copies of both kubeconfigs, because the second bootstrap below writes the files again.
	revoked := copyKubeconfig(t, edge2)
	beforeRenewal := copyKubeconfig(t, f.edge1Kubeconfig)
	shared := filepath.Join(t.TempDir(), "shared.kubeconfig")
	runBootstrap(t, f.KubeconfigPath, "--out "+shared, 0, "WARNING "+shared+" has a shared token", "--hosts edge1,edge2")
	awaitText(t, "this host has a shared token", func() any { return runDoctor(t, defaultConfigWith(shared))["token"] })
	product.Must(t, f.Client.CoreV1().Secrets("headgate-system").Delete(t.Context(), "headgate-host-edge2", metav1.DeleteOptions{}))
	runBootstrap(t, f.KubeconfigPath, "--hosts edge1,edge2 --out "+f.kubeconfigDir, 0,
		"unchanged Secret headgate-system/headgate-host-edge1", "created Secret headgate-system/headgate-host-edge2")

	listServices := func(kubeconfig string) error {
		_, err := clientOf(t, kubeconfig).CoreV1().Services("").List(t.Context(), metav1.ListOptions{})
		return err
	}
	product.Until(t, "the lost token is refused", func() bool { return apierrors.IsUnauthorized(listServices(revoked)) })
	for _, kubeconfig := range []string{beforeRenewal, f.edge1Kubeconfig, edge2, shared} {
		product.Must(t, listServices(kubeconfig))
	}
}
