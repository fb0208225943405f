package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	authorizationv1 "k8s.io/api/authorization/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/markdown"
	"headgate/test/kit/product"
)

func firstYAMLBlock(t *testing.T, page string) string {
	t.Helper()
	blocks, _ := markdown.Split(product.Read(t, "../../../docs/"+page))
	at := slices.IndexFunc(blocks, func(b markdown.Block) bool { return b.Language == "yaml" })
	if at < 0 {
		t.Fatalf("%s has no YAML block", page)
	}
	return blocks[at].Text
}

func TestTheManualsBaselineAndTeamRole(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Start(t)
	cluster.InstallGatewayAPI(t, apiserver.Standard, "httproutes", "grpcroutes")
	cluster.Apply(t, "{apiVersion: v1, kind: Namespace, metadata: {name: shop}}\n---\n"+
		"{apiVersion: v1, kind: Namespace, metadata: {name: platform}}")
	t.Run("baseline", func(t *testing.T) { testBaselinePolicy(t, cluster) })
	t.Run("role", func(t *testing.T) { testTeamRole(t, cluster) })
}

func testBaselinePolicy(t *testing.T, cluster *apiserver.Cluster) {
	cluster.Apply(t, `{apiVersion: networking.k8s.io/v1, kind: Ingress, spec: {defaultBackend: {service: {name: web, port: {number: 80}}}},
  metadata: {namespace: shop, name: older, finalizers: [example.com/hold], annotations: {nginx.ingress.kubernetes.io/ssl-ciphers: x}}}`)
	cluster.Apply(t, firstYAMLBlock(t, "operations/baseline.md"))
	user := "tenant"
	tryCreate := func(version, kind, resource, namespace, annotations, spec string) error {
		body := fmt.Sprintf("apiVersion: %s\nkind: %s\nmetadata: {name: web, annotations: {%s}}\nspec: {%s}", version, kind, annotations, spec)
		return cluster.Client.Discovery().RESTClient().Post().AbsPath("/apis", version, "namespaces", namespace, resource).
			SetHeader("Impersonate-User", user).SetHeader("Impersonate-Group", "system:masters").
			Param("dryRun", "All").SetHeader("Content-Type", "application/yaml").Body([]byte(body)).Do(t.Context()).Error()
	}
	tryIngress := func(namespace, annotations string) error {
		return tryCreate("networking.k8s.io/v1", "Ingress", "ingresses", namespace, annotations,
			"rules: [{host: shop.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]")
	}
	isDenied := func(err error) bool { return err != nil && strings.Contains(err.Error(), "The platform team") }
	const nginx = "nginx.ingress.kubernetes.io/"
	product.Eventually(t, func() error {
		if !isDenied(tryIngress("shop", nginx+"ssl-ciphers: x")) {
			return errors.New("the policy is not in force yet")
		}
		return nil
	})
	for _, name := range []string{
		"headgate.io/remove-response-headers", "headgate.io/response-headers", nginx + "custom-headers", nginx + "enable-access-log",
		nginx + "proxy-body-size", nginx + "configuration-snippet", nginx + "enable-global-auth", nginx + "whitelist-source-range",
	} {
		if err := tryIngress("shop", name+": x"); !isDenied(err) {
			t.Errorf("%s is not denied: %v", name, err)
		}
	}
	product.Must(t, tryIngress("shop", ""))
	product.Must(t, tryIngress("shop", nginx+"canary: 'true', "+nginx+"canary-weight: '5', cert-manager.io/cluster-issuer: x"))
	product.Must(t, tryIngress("platform", nginx+"ssl-ciphers: x"))
	product.Must(t, tryCreate("networking.k8s.io/v1", "Ingress", "ingresses", "shop", "",
		"defaultBackend: {service: {name: web, port: {number: 80}}}"))

	const onResponse = "filters: [{type: ResponseHeaderModifier, responseHeaderModifier: {remove: [X-Frame-Options]}}]"
	const onRequest = "filters: [{type: RequestHeaderModifier, requestHeaderModifier: {remove: [X-Debug]}}]"
	for _, kind := range []string{"HTTPRoute", "GRPCRoute"} {
		tryRule := func(rule string) error {
			return tryCreate("gateway.networking.k8s.io/v1", kind, strings.ToLower(kind)+"s", "shop", "", "rules: [{"+rule+"}]")
		}
		for _, rule := range []string{onResponse, "backendRefs: [{name: web, port: 80, " + onResponse + "}]"} {
			if err := tryRule(rule); !isDenied(err) {
				t.Errorf("%s with %s is not denied: %v", kind, rule, err)
			}
		}
		product.Must(t, tryRule(onRequest+", backendRefs: [{name: web, port: 80}]"))
	}

	// An Ingress from before the policy can be deleted, which takes an update of its finalizers. Even then, it cannot gain an annotation.
	ingresses := cluster.Client.NetworkingV1().Ingresses("shop")
	patchOlder := func(metadata string) error {
		_, err := ingresses.Patch(t.Context(), "older", types.MergePatchType, []byte(`{"metadata": `+metadata+"}"), metav1.PatchOptions{})
		return err
	}
	product.Must(t, ingresses.Delete(t.Context(), "older", metav1.DeleteOptions{}))
	if err := patchOlder(`{"annotations": {"` + nginx + `proxy-body-size": "0"}}`); !isDenied(err) {
		t.Errorf("a new annotation on a terminating Ingress is not denied: %v", err)
	}
	product.Must(t, patchOlder(`{"finalizers": null}`))

	user = "system:serviceaccount:cert-manager:cert-manager"
	product.Must(t, tryIngress("shop", nginx+"whitelist-source-range: 0.0.0.0/0"))
}

func testTeamRole(t *testing.T, cluster *apiserver.Cluster) {
	cluster.Apply(t, firstYAMLBlock(t, "applications/teams.md")+`
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {namespace: shop, name: edit-edge}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: edit-edge}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: shop-team}]`)
	const gatewayAPI = "gateway.networking.k8s.io"
	for _, c := range []struct {
		group, resource string
		allowed         bool
	}{{"headgate.io", "edgepolicies", true}, {gatewayAPI, "httproutes", true}, {gatewayAPI, "gateways", false}} {
		product.Eventually(t, func() error {
			review, err := cluster.Client.AuthorizationV1().SubjectAccessReviews().Create(t.Context(), &authorizationv1.SubjectAccessReview{
				Spec: authorizationv1.SubjectAccessReviewSpec{
					Groups:             []string{"shop-team"},
					ResourceAttributes: &authorizationv1.ResourceAttributes{Namespace: "shop", Verb: "create", Group: c.group, Resource: c.resource},
				},
			}, metav1.CreateOptions{})
			if err == nil && review.Status.Allowed != c.allowed {
				return fmt.Errorf("the team may create %s: %t", c.resource, review.Status.Allowed)
			}
			return err
		})
	}
}
