// Package clustersetup prepares a cluster for headgate, as the command `headgate bootstrap`. It creates the ServiceAccount, the roles, the
// classes and the CRD.
//
// It uses the administrator's credentials, and reports every object that it looks at. It takes a permission away only if it is asked to.
package clustersetup

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	policyschema "headgate/gateway/edgepolicy/schema"
	"headgate/sync/source/rbac"
)

const (
	requestTimeout = 15 * time.Second
	fieldManager   = "headgate-bootstrap"
	gatewayGroup   = "gateway.networking.k8s.io"
)

// Plan says what the cluster should contain.
type Plan struct {
	Roles rbac.Options
	// Class is the name of the IngressClass and of the GatewayClass.
	Class string
	// Controllers are the controller names that headgate serves. A new class gets the first one.
	Controllers []string
	// Prune removes the permissions that Roles does not contain. Otherwise they are kept, and reported.
	Prune bool
}

// Cluster is a cluster that is accessed with an administrator's credentials.
type Cluster struct {
	adminConfig *rest.Config
	client      kubernetes.Interface
	dynamic     dynamic.Interface
	report      io.Writer
}

// New returns a Cluster without sending any request. Its methods write a progress report to w, with one line for each object.
func New(admin *rest.Config, w io.Writer) (*Cluster, error) {
	c := &Cluster{adminConfig: rest.CopyConfig(admin), report: w}
	c.adminConfig.Timeout = requestTimeout
	c.adminConfig.QPS = -1 // No rate limit is needed, because the requests are sent one at a time.
	var err error
	if c.client, err = kubernetes.NewForConfig(c.adminConfig); err != nil {
		return nil, fmt.Errorf("use the kubeconfig: %w", err)
	}
	if c.dynamic, err = dynamic.NewForConfig(c.adminConfig); err != nil {
		return nil, fmt.Errorf("use the kubeconfig: %w", err)
	}
	return c, nil
}

// Write errors are ignored, because a closed terminal must not leave the cluster half prepared.
func (c *Cluster) reportf(verb, format string, args ...any) {
	_, _ = fmt.Fprintf(c.report, "%-10s %s\n", verb, fmt.Sprintf(format, args...))
}

// Apply creates or updates the objects of the plan. It is safe to run again, even after a failure.
func (c *Cluster) Apply(ctx context.Context, plan Plan) error {
	c.warnAboutVersions(ctx)
	objects, err := plan.roleObjects()
	if err != nil {
		return err
	}
	// If the plan switches the mode of access to Secrets, some steps must come before the roles are changed.
	if err := c.prepareSecretsMode(ctx, plan); err != nil {
		return err
	}
	for _, o := range objects {
		switch o.GetKind() {
		case "Namespace", "ServiceAccount":
			_, err = c.createIfMissing(ctx, o)
		case "Role", "ClusterRole":
			err = c.applyRole(ctx, o, plan)
		case "ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding":
			err = c.applyAdmissionPolicy(ctx, o, plan.Roles.Account)
		case "ClusterRoleBinding":
			err = c.applyClusterBinding(ctx, o, plan)
		default: // RoleBinding
			err = c.applyBinding(ctx, o)
		}
		if err != nil {
			return err
		}
	}
	if err := c.reviewOtherBindings(ctx, objects, plan); err != nil {
		return err
	}
	return c.applyKindsAndClasses(ctx, plan)
}

func (c *Cluster) applyKindsAndClasses(ctx context.Context, plan Plan) error {
	// An additional cluster that only supplies endpoints needs no CRD and no classes.
	if plan.Roles.EndpointsOnly {
		return nil
	}
	if err := c.applyCRD(ctx); err != nil {
		return err
	}
	if err := c.applyClasses(ctx, plan); err != nil {
		return err
	}
	return c.reportSecrets(ctx, plan)
}

// Manifest returns the objects of a plan as YAML. command is the command line that prints it, which a comment in the YAML mentions.
func (p Plan) Manifest(command string) ([]byte, error) {
	if p.Roles.EndpointsOnly {
		return rbac.YAML(p.Roles, command), nil
	}
	documents := []string{string(rbac.YAML(p.Roles, command)), viewRole, string(policyschema.CRD())}
	for _, class := range p.classes() {
		text, err := yaml.Marshal(class.Object)
		if err != nil {
			return nil, fmt.Errorf("encode %s: %w", describe(class), err)
		}
		// Append the GatewayClass to the previous document as a comment, because kubectl would fail on it if its CRD is not installed.
		if class.GetKind() == "GatewayClass" {
			commented := "# " + strings.ReplaceAll(strings.TrimSpace(string(text)), "\n", "\n# ")
			documents[len(documents)-1] += "# If the CRDs of Gateway API are installed, also apply:\n" + commented + "\n"
			continue
		}
		documents = append(documents, string(text))
	}
	return []byte(strings.Join(documents, "---\n")), nil
}

func (p Plan) roleObjects() ([]*unstructured.Unstructured, error) {
	text, err := rbac.JSON(p.Roles)
	if err != nil {
		return nil, err
	}
	var list struct {
		Items []*unstructured.Unstructured `json:"items"`
	}
	if err := json.Unmarshal(text, &list); err != nil {
		return nil, fmt.Errorf("decode the roles: %w", err)
	}
	return list.Items, nil
}

func (p Plan) classes() []*unstructured.Unstructured {
	if p.Class == "" || len(p.Controllers) == 0 {
		return nil
	}
	newClass := func(apiVersion, kind string) *unstructured.Unstructured {
		return &unstructured.Unstructured{Object: map[string]any{
			"apiVersion": apiVersion, "kind": kind, "metadata": map[string]any{"name": p.Class},
			"spec": map[string]any{controllerField(kind): p.Controllers[0]},
		}}
	}
	classes := []*unstructured.Unstructured{newClass("networking.k8s.io/v1", "IngressClass")}
	if p.Roles.GatewayAPI || p.Roles.GatewayServices {
		classes = append(classes, newClass(gatewayGroup+"/v1", "GatewayClass"))
	}
	return classes
}

func controllerField(kind string) string {
	if kind == "GatewayClass" {
		return "controllerName"
	}
	return "controller"
}

// An existing class is never changed, because it may be the default class or belong to another controller.
func (c *Cluster) applyClasses(ctx context.Context, plan Plan) error {
	for _, class := range plan.classes() {
		stored, err := c.createIfMissing(ctx, class)
		// NotFound from a create means that the cluster lacks this API version. Gateway API has v1 only since its release 1.0.
		if class.GetKind() == "GatewayClass" && apierrors.IsNotFound(err) {
			class.SetAPIVersion(gatewayGroup + "/v1beta1")
			stored, err = c.createIfMissing(ctx, class)
		}
		if class.GetKind() == "GatewayClass" && apierrors.IsNotFound(err) {
			c.reportf("skipped", "%s: the CRDs of Gateway API are not installed; if you install them, run this command again", describe(class))
			continue
		}
		if err != nil {
			return err
		}
		controller, _, _ := unstructured.NestedString(stored.Object, "spec", controllerField(class.GetKind()))
		if !slices.Contains(plan.Controllers, controller) {
			c.reportf("WARNING", "%s belongs to the controller %q, so headgate does not serve it; choose another name with --ingress-class",
				describe(class), controller)
		}
	}
	return nil
}

const viewRole = `# Whoever has the standard role view, edit or admin in a namespace may read its EdgePolicies.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: headgate-view-edgepolicies
  labels: {rbac.authorization.k8s.io/aggregate-to-view: "true"}
rules:
  - {apiGroups: [headgate.io], resources: [edgepolicies], verbs: [get, list, watch]}
`

func (c *Cluster) applyCRD(ctx context.Context) error {
	crd := policyschema.CRDWithoutPatterns()
	if c.ratchetsValidation() {
		crd = policyschema.CRD()
	}
	for _, document := range [][]byte{crd, []byte(viewRole)} {
		o := &unstructured.Unstructured{}
		if err := yaml.Unmarshal(document, o); err != nil {
			return fmt.Errorf("decode the CRD and its role: %w", err)
		}
		if err := c.overwrite(ctx, o); err != nil {
			return err
		}
	}
	return nil
}

// applyAdmissionPolicy installs an admission policy that limits what headgate may write, or the binding of such a policy.
//
// If the cluster is too old for admission policies, the outcome depends on the permission that the policy would limit:
//   - headgate cannot work without writing statuses, so that permission is granted with a warning.
//   - Companions (the NodePort Services that headgate creates) are optional. So the function fails, and headgate never gets an unlimited
//     permission to create Services.
func (c *Cluster) applyAdmissionPolicy(ctx context.Context, policy *unstructured.Unstructured, account rbac.Account) error {
	err := c.overwrite(ctx, policy)
	clusterIsTooOld := apierrors.IsNotFound(err) // The cluster does not know this kind.
	if !clusterIsTooOld {
		return err
	}
	if policy.GetName() == account.CompanionPolicy() {
		return fmt.Errorf("%w; companions need Kubernetes 1.30 or newer: leave out --companions, and turn reach.companions off", err)
	}
	if policy.GetKind() == "ValidatingAdmissionPolicy" { // Warn for the policy, and not again for its binding.
		c.reportf("WARNING", "%s needs Kubernetes 1.30; without it, a stolen token can change more than statuses, such as the allowlist "+
			"of any Ingress; run this command again after you have upgraded the cluster", describe(policy))
	}
	return nil
}

func (c *Cluster) overwrite(ctx context.Context, o *unstructured.Unstructured) error {
	before, err := c.get(ctx, o)
	if err != nil {
		return err
	}
	after, err := c.resourceOf(o).Apply(ctx, o.GetName(), o, metav1.ApplyOptions{FieldManager: fieldManager, Force: true})
	switch {
	case err != nil:
		return objectError("apply", o, err)
	case before == nil:
		c.reportf("created", "%s", describe(o))
	case before.GetGeneration() != after.GetGeneration():
		c.reportf("updated", "%s", describe(o))
	default:
		c.reportf("unchanged", "%s", describe(o))
	}
	return nil
}

func (c *Cluster) createIfMissing(ctx context.Context, o *unstructured.Unstructured) (*unstructured.Unstructured, error) {
	stored, err := c.get(ctx, o)
	if err != nil {
		return nil, err
	}
	if stored == nil {
		return o, c.create(ctx, o)
	}
	c.reportf("unchanged", "%s", describe(o))
	return stored, nil
}

func (c *Cluster) get(ctx context.Context, o *unstructured.Unstructured) (*unstructured.Unstructured, error) {
	stored, err := c.resourceOf(o).Get(ctx, o.GetName(), metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return nil, nil
	}
	return stored, objectError("read", o, err)
}

func (c *Cluster) create(ctx context.Context, o *unstructured.Unstructured) error {
	_, err := c.resourceOf(o).Create(ctx, o, metav1.CreateOptions{FieldManager: fieldManager})
	if apierrors.IsNotFound(err) && o.GetNamespace() != "" {
		return fmt.Errorf("create %s: the namespace does not exist; run kubectl create namespace %s", describe(o), o.GetNamespace())
	}
	if err == nil {
		c.reportf("created", "%s", describe(o))
	}
	return objectError("create", o, err)
}

// update fails if somebody else has changed the object since it was read.
func (c *Cluster) update(ctx context.Context, o *unstructured.Unstructured) error {
	_, err := c.resourceOf(o).Update(ctx, o, metav1.UpdateOptions{FieldManager: fieldManager})
	return objectError("update", o, err)
}

func (c *Cluster) resourceOf(o *unstructured.Unstructured) dynamic.ResourceInterface {
	resource, _ := meta.UnsafeGuessKindToResource(o.GroupVersionKind()) // all kinds of a plan have regular plurals
	return c.dynamic.Resource(resource).Namespace(o.GetNamespace())
}

func describe(o *unstructured.Unstructured) string {
	if isClusterScoped := o.GetNamespace() == corev1.NamespaceAll; isClusterScoped {
		return o.GetKind() + " " + o.GetName()
	}
	return o.GetKind() + " " + o.GetNamespace() + "/" + o.GetName()
}

func objectError(action string, o *unstructured.Unstructured, err error) error {
	return withAdvice(action+" "+describe(o), err)
}

func withAdvice(action string, err error) error {
	switch {
	case err == nil:
		return nil
	case apierrors.IsForbidden(err), apierrors.IsUnauthorized(err):
		return fmt.Errorf("%s: %w; use the kubeconfig of a cluster administrator (--kubeconfig or KUBECONFIG)", action, err)
	}
	return fmt.Errorf("%s: %w", action, err)
}
