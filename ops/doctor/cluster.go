package doctor

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/version"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"headgate/gateway/snapshot"
	"headgate/internal/shell"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/rbac"
)

const apiTimeout = 10 * time.Second

// These are the thresholds for clock skew against the API server. Skew makes tokens and certificates look invalid, and Leases expire.
const (
	skewToWarn = 5 * time.Second
	skewToFail = time.Minute
)

// oldestMinor is the oldest supported Kubernetes 1.x. It was the first to serve EndpointSlices as discovery.k8s.io/v1.
const oldestMinor = 21

// checkCluster checks the API server's version and clock, the permissions of the credentials, and the settings in ConfigMaps. For
// `headgate doctor`, it also checks the token and the connectivity to pods.
func (r *checker) checkCluster(ctx context.Context, config *rest.Config) {
	config = rest.CopyConfig(config)
	config.Timeout = apiTimeout
	config.QPS = -1 // no client-side rate limit is needed, because the requests are sequential
	client, err := rest.HTTPClientFor(config)
	if err != nil {
		r.fail("the kubeconfig cannot be used: %v", err).fix(r.replaceKubeconfigCommand())
		return
	}
	defer client.CloseIdleConnections()
	serverIsUsable := r.checkAPIServer(ctx, config, client)
	if !serverIsUsable {
		return
	}
	clientset, err := kubernetes.NewForConfigAndClient(config, client)
	if err != nil {
		r.fail("the kubeconfig cannot be used: %v", err).fix(r.replaceKubeconfigCommand())
		return
	}
	r.warnAboutVersion(kubewatch.CheckGatewayAPI(ctx, clientset))
	r.checkCARotation(ctx, config, client)
	r.area = "rbac"
	r.checkPermissions(ctx, clientset, config)
	r.checkExcessPermissions(ctx, clientset)
	r.checkCompanionPolicy(ctx, clientset)
	if r.isDoctor {
		r.checkTokenExposure(ctx, clientset, config)
	}
	if r.endpointsCluster != "" {
		return
	}
	r.checkConfigMaps(ctx, r.readConfigMaps(ctx, clientset))
	if r.isDoctor {
		r.checkPods(ctx, clientset)
	}
}

// checkAPIServer requests /version, which needs no permissions, and checks the version and the response's Date header. It returns
// false if further requests would be pointless.
func (r *checker) checkAPIServer(ctx context.Context, config *rest.Config, client *http.Client) bool {
	base, _, err := rest.DefaultServerUrlFor(config)
	if err != nil {
		r.fail("the API server's URL cannot be read: %v", err).fix("correct the server's URL in the kubeconfig")
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, apiTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, base.JoinPath("/version").String(), nil)
	if err != nil {
		r.fail("the API server's URL is invalid: %v", err).fix("correct the server's URL in the kubeconfig")
		return false
	}
	request.Header.Set("Accept", "application/json")
	sent := r.Host.Now()
	res, err := client.Do(request)
	if err != nil {
		r.fail("the API server does not answer: %v", err).fix(fixForConnectionError(err, config.Host))
		return false
	}
	defer func() { _ = res.Body.Close() }() // a close error does not affect the result
	r.checkClockSkew(res.Header.Get("Date"), sent, r.Host.Now())
	const maxBodyBytes = 1 << 20
	body, err := io.ReadAll(io.LimitReader(res.Body, maxBodyBytes))
	switch {
	case res.StatusCode == http.StatusUnauthorized:
		r.fail("the API server refuses our credentials (401)").fix(r.fixForUnauthorized(config.Host))
		return false
	case err != nil || res.StatusCode != http.StatusOK:
		r.warn("the API server does not report its version: status %d", res.StatusCode).
			fix("check whether the URL in the kubeconfig is that of an API server (kubectl --kubeconfig " + shell.Quote(r.Config.Kubeconfig) +
				" version)")
		return true
	}
	r.checkKubernetesVersion(body)
	return true
}

func (r *checker) checkKubernetesVersion(body []byte) {
	var info version.Info
	if err := json.Unmarshal(body, &info); err != nil {
		r.warn("the server does not report its version: %v", err).fix("check whether the URL in the kubeconfig is that of an API server")
		return
	}
	minor, err := strconv.Atoi(strings.TrimRight(info.Minor, "+")) // Some distributions report "28+".
	if err == nil && info.Major == "1" && minor < oldestMinor {
		r.fail("Kubernetes %s does not serve discovery.k8s.io/v1", info.GitVersion).
			fix(fmt.Sprintf("upgrade the cluster to 1.%d or newer", oldestMinor))
		return
	}
	r.ok("the API server answers: Kubernetes %s", info.GitVersion)
	r.warnAboutVersion(kubewatch.KubernetesVersions().Check(info.GitVersion))
}

func (r *checker) warnAboutVersion(warning kubewatch.VersionWarning) {
	if warning.Message != "" {
		r.warn("%s", warning.Message).fix(warning.Fix)
	}
}

// checkClockSkew compares the server's Date header with the local time halfway through the request. The header is truncated to whole
// seconds, and so is half a second early on average. That half second is added back.
func (r *checker) checkClockSkew(date string, sent, received time.Time) {
	serverTime, err := http.ParseTime(date)
	if err != nil {
		return // without a Date header, there is nothing to compare
	}
	localTime := sent.Add(received.Sub(sent) / 2)
	const averageTruncation = 500 * time.Millisecond
	skew := localTime.Sub(serverTime.Add(averageTruncation)).Round(time.Second)
	const fix = "timedatectl set-ntp true, on the host whose clock is wrong"
	switch {
	case skew.Abs() > skewToFail:
		r.fail("the clocks differ: this host is %s relative to the API server; tokens, certificates and the Lease depend on them",
			describeSkew(skew)).
			fix(fix)
	case skew.Abs() > skewToWarn:
		r.warn("the clocks differ: this host is %s relative to the API server", describeSkew(skew)).fix(fix)
	default:
		r.ok("the clock agrees with the API server's")
	}
}

func describeSkew(d time.Duration) string {
	if d < 0 {
		return (-d).String() + " behind"
	}
	return d.String() + " ahead"
}

func fixForConnectionError(err error, serverURL string) string {
	var unknownAuthority x509.UnknownAuthorityError
	var wrongHostname x509.HostnameError
	var invalid x509.CertificateInvalidError
	switch {
	case errors.As(err, &unknownAuthority):
		return "write the cluster's CA into certificate-authority-data of the kubeconfig; after a rebuild, make a new kubeconfig " +
			"with headgate bootstrap and the flags of the old cluster, such as --secrets and --hosts"
	case errors.As(err, &wrongHostname):
		return "write a server URL whose host is in the API server's certificate, or set tls-server-name in the kubeconfig"
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return "check whether this host's clock is right; if so, the API server's certificate must be renewed"
	}
	return "check whether " + serverURL + " can be reached from this host (curl -k " + serverURL + "/version)"
}

// If the URL points to Rancher's proxy, a new token would not help.
func (r *checker) fixForUnauthorized(serverURL string) string {
	if strings.Contains(serverURL, "/k8s/clusters/") {
		return "the server in the kubeconfig is Rancher's proxy, which by default refuses the tokens of ServiceAccounts: " +
			"name the cluster's own API server, with " + r.hostTokenCommand("--api-server", "https://NODE:6443")
	}
	return r.replaceKubeconfigCommand()
}

// checkExcessPermissions warns if the credentials may do everything. An attacker on the gateway host would then control the cluster.
func (r *checker) checkExcessPermissions(ctx context.Context, client kubernetes.Interface) {
	if mayDoEverything, err := isAllowed(ctx, client, rbac.Rule{Group: "*", Resource: "*"}, "*"); err == nil && mayDoEverything {
		r.warn("the credentials may do everything in the cluster: they are an administrator's, or the cluster does not enforce RBAC").
			fix("if the kubeconfig is from bootstrap, turn on RBAC in the cluster (microk8s enable rbac); otherwise: " + r.hostTokenCommand())
	}
}

// checkPermissions tests each RBAC rule that headgate needs with a SelfSubjectAccessReview, which every user may create.
func (r *checker) checkPermissions(ctx context.Context, client kubernetes.Interface, config *rest.Config) {
	options := r.neededRoles(ctx, client)
	options.Account = rbac.Account(kubewatch.AccountOf(config))
	// An administrator may let headgate read Secrets only in chosen namespaces (--secrets granted). Detect that setup, so that the lack of
	// access to all Secrets is not reported.
	options.GrantedSecrets = !options.EndpointsOnly && r.grantsSecretsByNamespace(ctx, client)
	rules := slices.DeleteFunc(rbac.Rules(options), func(rule rbac.Rule) bool {
		kind, _ := snapshot.KindNamed(rule.Kind)
		return !kubewatch.Installed(ctx, client, kind)
	})
	deniedRules := 0
	for _, rule := range rules {
		deniedVerbs, err := deniedVerbsOf(ctx, client, rule)
		if err != nil {
			fix := "check the health of the API server"
			if apierrors.IsUnauthorized(err) {
				fix = r.fixForUnauthorized(config.Host)
			}
			r.fail("the permissions of the credentials cannot be checked with the API server: %v", err).fix(fix)
			return
		}
		if len(deniedVerbs) == 0 {
			continue
		}
		deniedRules++
		verdict := Fail
		if rule.Optional() {
			verdict = Warn
		}
		r.add(verdict, "may not %s %s: %s", strings.Join(deniedVerbs, ", "), describeResource(rule), rule.Why).fix(r.bootstrapCommand())
	}
	if deniedRules == 0 {
		r.ok("all %d rules are granted", len(rules))
	}
}

func deniedVerbsOf(ctx context.Context, client kubernetes.Interface, rule rbac.Rule) (denied []string, err error) {
	for _, verb := range rule.Verbs {
		allowed, err := isAllowed(ctx, client, rule, verb)
		if err != nil {
			return nil, err
		}
		if !allowed {
			denied = append(denied, verb)
		}
	}
	return denied, nil
}

func isAllowed(ctx context.Context, client kubernetes.Interface, rule rbac.Rule, verb string) (bool, error) {
	p := kubewatch.Permission{Verb: verb, Group: rule.Group, Resource: rule.Resource, Namespace: rule.Namespace, Name: rule.OnlyName()}
	return p.Allowed(ctx, client.AuthorizationV1())
}

func describeResource(rule rbac.Rule) string {
	text := rule.Resource
	if rule.Group != "" {
		text += "." + rule.Group
	}
	if len(rule.Names) > 0 {
		text += " " + strings.Join(rule.Names, ", ")
	}
	if rule.Namespace == "" {
		return text + " in the whole cluster"
	}
	return text + " in namespace " + rule.Namespace
}
