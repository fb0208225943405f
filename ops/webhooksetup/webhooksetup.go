// Package webhooksetup implements `headgate webhook`, which installs headgate's admission webhook in a cluster and checks that the API
// server can call it. An installation consists of two objects: a Secret with the webhook's keys, and a ValidatingWebhookConfiguration,
// called the registration here.
//
// The package uses the administrator's credentials, never the daemon's.
package webhooksetup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	admissionregistrationv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"headgate/component/webhook"
	"headgate/gateway/snapshot"
	"headgate/ops/clustersetup"
)

const (
	requestTimeout = 15 * time.Second
	probeInterval  = 200 * time.Millisecond
)

// Policy is the webhook's failure policy.
type Policy = admissionregistrationv1.FailurePolicyType

// Ignore admits the objects unchecked, and Fail rejects them.
const (
	Ignore = admissionregistrationv1.Ignore
	Fail   = admissionregistrationv1.Fail
)

// ErrNotInstalled reports that the Secret or the registration is missing.
var ErrNotInstalled = errors.New("the webhook is not registered: run headgate webhook install")

// Status describes a registration without its secrets.
type Status struct {
	Address       string    `json:"address"`
	FailurePolicy Policy    `json:"failurePolicy"`
	CAExpiry      time.Time `json:"caExpiry"`
	// Problem says why the webhook does not validate objects. It is empty if the webhook works.
	Problem string `json:"trouble,omitempty"`
}

// Cluster manages the webhook's two objects in one cluster. It is not safe for concurrent use.
type Cluster struct {
	name     snapshot.Key // the Secret's namespace and name; the registration has the same name
	client   kubernetes.Interface
	warnings []string // the API server's warnings in response to the last probe

	// These are the objects as last read or written. A field is nil if its object does not exist.
	secret       *corev1.Secret
	registration *admissionregistrationv1.ValidatingWebhookConfiguration
}

// Open connects to the cluster, and reads the Secret and the registration with the given name, if they exist. If kubeconfig is "",
// Open finds the file as kubectl does.
func Open(ctx context.Context, kubeconfig, kubeContext string, name snapshot.Key) (*Cluster, error) {
	config, err := clustersetup.AdminConfig(kubeconfig, kubeContext)
	if err != nil {
		return nil, err
	}
	c := &Cluster{name: name}
	config.Timeout = requestTimeout
	config.WarningHandler = warningHandler{c}
	c.client, err = kubernetes.NewForConfig(config)
	if err != nil {
		return nil, fmt.Errorf("use the kubeconfig: %w", err)
	}
	secrets := c.client.CoreV1().Secrets(name.Namespace)
	c.secret, err = nilIfNotFound(secrets.Get(ctx, name.Name, metav1.GetOptions{}))
	if err != nil {
		return nil, fmt.Errorf("read Secret %s: %w", name, err)
	}
	registrations := c.client.AdmissionregistrationV1().ValidatingWebhookConfigurations()
	c.registration, err = nilIfNotFound(registrations.Get(ctx, name.Name, metav1.GetOptions{}))
	if err != nil {
		return nil, fmt.Errorf("read the registration, which needs an administrator's kubeconfig: %w", err)
	}
	if c.secret != nil && c.secret.Data[webhook.SecretKey] == nil {
		return nil, fmt.Errorf("the Secret %s does not belong to the webhook, because it has no %s: set webhook.secret to another name",
			name, webhook.SecretKey)
	}
	return c, nil
}

func nilIfNotFound[T any](object *T, err error) (*T, error) {
	if apierrors.IsNotFound(err) {
		return nil, nil
	}
	return object, err
}

type warningHandler struct{ c *Cluster }

var _ rest.WarningHandler = warningHandler{}

func (h warningHandler) HandleWarningHeader(_ int, _, text string) {
	h.c.warnings = append(h.c.warnings, text)
}

func (c *Cluster) Keys() (*webhook.Keys, error) {
	if c.secret == nil {
		return nil, ErrNotInstalled
	}
	keys, err := webhook.ParseKeys(c.secret.Data[webhook.SecretKey])
	if err != nil {
		return nil, fmt.Errorf("the Secret %s cannot be used: %w; run headgate webhook uninstall, then install", c.name, err)
	}
	return keys, nil
}

func (c *Cluster) Policy() Policy {
	if c.registration == nil || len(c.registration.Webhooks) == 0 {
		return Ignore
	}
	return *cmp.Or(c.registration.Webhooks[0].FailurePolicy, new(Ignore))
}

// Installation holds the choices of `headgate webhook install`. An empty Address or Policy keeps the value of an existing registration.
type Installation struct {
	Address    string
	Policy     Policy
	Namespaces []string      // the namespaces whose objects are validated; empty for all
	MaxWait    time.Duration // how long the API server may take to reach the webhook
}

// InstallAndTest registers the webhook, and checks that the API server can call it. keys are the stored keys, or new ones for a first
// installation.
//
// An unreachable webhook with the failure policy Fail would block changes in the whole cluster. So a new registration or a new address
// starts with Ignore, and is switched to Fail only after the API server has reached the webhook.
func (c *Cluster) InstallAndTest(ctx context.Context, keys *webhook.Keys, wanted Installation) (Status, error) {
	registeredPolicy := c.Policy()
	finalPolicy := cmp.Or(wanted.Policy, registeredPolicy)
	address := cmp.Or(wanted.Address, keys.Address)
	isUntested := c.secret == nil || address != keys.Address
	policyDuringTest := registeredPolicy
	if isUntested || finalPolicy == Ignore {
		policyDuringTest = Ignore
	}
	keys.Address = address
	if err := c.store(ctx, keys, wanted.Namespaces, policyDuringTest); err != nil {
		return Status{}, err
	}
	status, err := c.Status(ctx, wanted.MaxWait)
	isReachable := err == nil && status.Problem == ""
	if isReachable && finalPolicy == Fail {
		status.FailurePolicy = finalPolicy
		err = c.store(ctx, keys, wanted.Namespaces, finalPolicy)
	}
	return status, err
}

// Each write fails if somebody else has changed the object since Open.
func (c *Cluster) store(ctx context.Context, keys *webhook.Keys, namespaces []string, policy Policy) error {
	if err := c.storeSecret(ctx, keys); err != nil {
		return err
	}
	next := keys.Registration(c.name.Name, namespaces, policy)
	if c.registration != nil {
		next.ObjectMeta = c.registration.ObjectMeta // Includes the resourceVersion, which detects a concurrent change.
	}
	return c.storeRegistration(ctx, next)
}

// Rotate switches the webhook to the next generation of keys. Of the registration, only the clientConfig changes.
func (c *Cluster) Rotate(ctx context.Context, now time.Time) error {
	keys, err := c.Keys()
	if err != nil {
		return err
	}
	if c.registration == nil || len(c.registration.Webhooks) == 0 {
		return ErrNotInstalled
	}
	syncRegistrationWithKeys := func() error {
		next := c.registration.DeepCopy()
		// Only the clientConfig is taken from the generated registration, so the arguments for namespaces and failure policy do not matter.
		generated := keys.Registration(c.name.Name, nil, Ignore)
		next.Webhooks[0].ClientConfig = generated.Webhooks[0].ClientConfig
		return c.storeRegistration(ctx, next)
	}
	// The webhook works as long as the registration is at most one rotation behind the Secret. If an earlier rotation was interrupted after it
	// wrote the Secret, the registration is one behind already. So catch up first, before rotating again.
	if err := syncRegistrationWithKeys(); err != nil {
		return err
	}
	if err := keys.Rotate(now); err != nil {
		return err
	}
	if err := c.storeSecret(ctx, keys); err != nil {
		return err
	}
	return syncRegistrationWithKeys()
}

func (c *Cluster) storeSecret(ctx context.Context, keys *webhook.Keys) (err error) {
	secrets := c.client.CoreV1().Secrets(c.name.Namespace)
	next := keys.Secret(c.name)
	if c.secret == nil {
		next, err = secrets.Create(ctx, next, metav1.CreateOptions{})
	} else {
		next.ObjectMeta = c.secret.ObjectMeta
		next, err = secrets.Update(ctx, next, metav1.UpdateOptions{})
	}
	if err != nil {
		return fmt.Errorf("write Secret %s: %w", c.name, err)
	}
	c.secret = next
	return nil
}

func (c *Cluster) storeRegistration(ctx context.Context, next *admissionregistrationv1.ValidatingWebhookConfiguration) (err error) {
	registrations := c.client.AdmissionregistrationV1().ValidatingWebhookConfigurations()
	if c.registration == nil {
		next, err = registrations.Create(ctx, next, metav1.CreateOptions{})
	} else {
		next, err = registrations.Update(ctx, next, metav1.UpdateOptions{})
	}
	if err != nil {
		return fmt.Errorf("write ValidatingWebhookConfiguration %s: %w", c.name.Name, err)
	}
	c.registration = next
	return nil
}

// The registration goes first, so that the API server does not call a webhook that has lost its keys.
func (c *Cluster) Uninstall(ctx context.Context) error {
	if c.registration != nil {
		err := c.client.AdmissionregistrationV1().ValidatingWebhookConfigurations().Delete(ctx, c.name.Name, metav1.DeleteOptions{})
		if err != nil {
			return fmt.Errorf("delete ValidatingWebhookConfiguration %s: %w", c.name.Name, err)
		}
	}
	if c.secret != nil {
		if err := c.client.CoreV1().Secrets(c.name.Namespace).Delete(ctx, c.name.Name, metav1.DeleteOptions{}); err != nil {
			return fmt.Errorf("delete Secret %s: %w", c.name, err)
		}
	}
	return nil
}

func (c *Cluster) Status(ctx context.Context, maxWait time.Duration) (Status, error) {
	keys, err := c.Keys()
	if err != nil {
		return Status{}, err
	}
	if c.registration == nil || len(c.registration.Webhooks) == 0 {
		return Status{}, ErrNotInstalled
	}
	s := Status{Address: keys.Address, FailurePolicy: c.Policy(), CAExpiry: keys.Expiry()}
	deadline := time.Now().Add(maxWait)
	for {
		s.Problem = c.probe(ctx, keys)
		if s.Problem == "" || time.Now().After(deadline) {
			return s, nil
		}
		select {
		case <-ctx.Done():
			return s, ctx.Err()
		case <-time.After(probeInterval):
		}
	}
}

// probe makes the API server call the webhook, by creating an Ingress in a dry run. The webhook recognizes the name of that Ingress
// and responds with a warning, which proves that it was reached. probe returns "" on success, and otherwise describes the problem.
func (c *Cluster) probe(ctx context.Context, keys *webhook.Keys) (problemText string) {
	// If the webhook is restricted to a list of namespaces, the Ingress must be in one of them.
	namespace := metav1.NamespaceDefault
	selector := c.registration.Webhooks[0].NamespaceSelector
	hasExpression := selector != nil && len(selector.MatchExpressions) > 0
	if hasExpression && selector.MatchExpressions[0].Operator == metav1.LabelSelectorOpIn {
		namespace = selector.MatchExpressions[0].Values[0]
	}
	c.warnings = nil // warningHandler fills this list during the following request.
	_, err := c.client.NetworkingV1().Ingresses(namespace).Create(ctx, &networkingv1.Ingress{
		Name: webhook.ProbeName,
		Spec: networkingv1.IngressSpec{
			IngressClassName: new(webhook.ProbeName), Rules: []networkingv1.IngressRule{{Host: "probe.invalid"}},
		},
	}, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
	notValidatedIndex := slices.IndexFunc(c.warnings, func(w string) bool { return strings.HasPrefix(w, webhook.NotChecked) })
	switch {
	case slices.Contains(c.warnings, webhook.ProbeResponse+keys.Address):
		return ""
	case notValidatedIndex >= 0:
		return strings.TrimPrefix(c.warnings[notValidatedIndex], webhook.NotChecked)
	case err != nil:
		return "a dry run of an Ingress fails: " + keys.Redact(err.Error())
	}
	return fmt.Sprintf("the API server gets no answer from %s: set webhook.listen on the edge hosts and restart headgate.service, "+
		"and open the port for the API servers; their log says \"failed calling webhook\" with the cause", keys.Address)
}
