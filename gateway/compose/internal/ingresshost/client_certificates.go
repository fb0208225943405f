package ingresshost

import (
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/filter/clientcertificate"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// This file handles client certificates (mutual TLS) for one host. A "requester" is an Ingress that asks for client certificates.
//
// The request of one Ingress also applies to the other Ingresses of the host. The host has only one CA for verifying them, the "host CA".

func (ib *ingressBuild) readClientCA(ingress *versions.Version) *certs.Authority {
	key := ingress.IngressTLS.ClientCertificates.Secret.In(ingress.Meta.Namespace)
	if key.Name == "" {
		return nil // The annotation parser has already reported this.
	}
	if key.Namespace != ingress.Meta.Namespace {
		ib.reportClientCAProblem(ingress, problem.InvalidAnnotation,
			fmt.Sprintf("Secret %s is in another namespace; copy it into namespace %s and write its name here", key, ingress.Meta.Namespace))
		return nil
	}
	// SeenSecrets makes the host be rebuilt when the Secret changes. BackendSecretKeys makes the daemon fetch the Secret by name.
	ib.SeenSecrets = append(ib.SeenSecrets, key)
	ib.BackendSecretKeys = append(ib.BackendSecretKeys, key)
	secret := ib.Inputs.Secrets[key]
	if secret == nil {
		message := fmt.Sprintf("there is no Secret %s; create it with the key ca.crt", problem.SecretName(key))
		ib.Problems = append(ib.Problems, clientCAProblem(ingress, problem.SecretNotFound, message).WaitsFor("Secret", key))
		return nil
	}
	if secret.Draft != nil { // The Secret's manifest has an invalid edit.
		ib.reportClientCAProblem(ingress, problem.ClosedForProtection, fmt.Sprintf("Secret %s cannot be used: %s", key, snapshot.DraftMessage))
		return nil
	}
	parsed := ib.stage.servers.clientCAs.GetOrParse(secret, certs.ParseAuthority)
	if parsed.Err != nil {
		ib.reportClientCAProblem(ingress, problem.InvalidCertificate, fmt.Sprintf("Secret %s cannot be used: %v", key, parsed.Err))
		return nil
	}
	return parsed.Value
}

func (ib *ingressBuild) reportClientCAProblem(ingress *versions.Version, reason problem.Reason, message string) {
	ib.Problems = append(ib.Problems, clientCAProblem(ingress, reason, message))
}

func clientCAProblem(ingress *versions.Version, reason problem.Reason, message string) problem.Problem {
	return ingress.Problem(ingress.Object.Setting("auth-tls-secret").Field, reason, message).WithOutcome(problem.PathsClosed)
}

// unknownCAName matches no CA in nginx.conf. A route that expects this CA therefore responds to every HTTPS request with 503.
const unknownCAName = "none"

// The result is a reason if the route must fail closed.
func (ib *ingressBuild) requireClientCertificate(c *candidate, r *model.Route) string {
	if len(ib.handshake.mutualTLSIngresses) == 0 {
		return ""
	}
	ownSettings := c.Version.IngressTLS.ClientCertificates
	// All paths of a host share one TLS handshake, and so one CA. usesHostCA is false for a requester that names a different or an unusable
	// CA. The clients of such a requester cannot be verified.
	if ownSettings != nil && !ib.handshake.usesHostCA[c.Entry] {
		return "its authorities for client certificates cannot be used"
	}
	verification := clientcertificate.Filter{
		Authority: ib.handshake.caSecretID, Verify: model.VerifyAnyCA,
		Cleartext: ib.servedInCleartext(c, r),
	}
	if ownSettings != nil {
		verification.Tighten(ownSettings)
	}
	inheritedFrom := ib.hostWideRequester(c.Entry)
	inheritsSettings := inheritedFrom != nil && inheritedFrom != c.Entry
	if inheritsSettings {
		verification.Tighten(inheritedFrom.Served.IngressTLS.ClientCertificates)
	}
	inheritsUnusableCA := inheritsSettings && !ib.handshake.usesHostCA[inheritedFrom]
	if inheritsUnusableCA {
		why := ib.reportUnusableHostCA(c, inheritedFrom.Served)
		if !verification.Cleartext {
			return why
		}
		// The path also accepts plain HTTP, as an ACME challenge does, and that needs no certificate. So keep the route, and make only its HTTPS
		// requests fail.
		verification.Authority = unknownCAName
	}
	if ownSettings != nil || inheritsSettings {
		r.Filters = append(r.Filters, verification)
	}
	return ""
}

func (ib *ingressBuild) hostWideRequester(e *core.Entry) *core.Entry {
	for _, requester := range ib.handshake.mutualTLSIngresses {
		// Skip a younger requester from another namespace, which must not be able to lock the clients out of an existing Ingress.
		isYounger := core.CompareAge(requester, e) > 0
		if isYounger && requester.Served.Meta.Namespace != e.Served.Meta.Namespace {
			continue
		}
		// Also skip a requester that has an unusable CA and makes certificates optional. If it makes them mandatory, it is returned, so that the
		// paths fail closed.
		if ib.handshake.usesHostCA[requester] || requester.Served.IngressTLS.ClientCertificates.Required() {
			return requester
		}
	}
	return nil
}

func (ib *ingressBuild) servedInCleartext(c *candidate, r *model.Route) bool {
	exempt := func(prefix string) bool { return strings.HasPrefix(c.Path.Value, prefix) }
	if slices.ContainsFunc(ib.Options.Settings.NoTLSRedirectPrefixes, exempt) {
		return true
	}
	if ownSettings := c.Version.IngressTLS.ClientCertificates; ownSettings != nil && ownSettings.Required() {
		return false
	}
	isHTTPSRedirect := func(f model.Inline) bool {
		_, ok := f.(model.RedirectHTTPS)
		return ok
	}
	return !slices.ContainsFunc(r.Inline, isHTTPSRedirect)
}

func (ib *ingressBuild) reportUnusableHostCA(c *candidate, requester *versions.Version) string {
	why := fmt.Sprintf("%s has host %q ask all clients for a certificate (%s), and these cannot be verified",
		requester.Key(), ib.Name, requester.Object.Setting("auth-tls-secret").Name)
	p := c.Version.Problem(c.Version.Object.RulesField(), problem.HostConflict,
		why+"; requests over https get 503; fix the errors of that object, or use a different hostname")
	// The requester's Secret may be missing only because cert-manager has not issued it yet. The Ingress of c may be the ACME solver that
	// cert-manager needs in order to issue it. WaitsFor marks the problem as temporary, so that the admission webhook does not reject that
	// solver.
	secret := requester.IngressTLS.ClientCertificates.Secret.In(requester.Meta.Namespace)
	ib.Problems = append(ib.Problems, p.WithEffect(problem.Refused).WaitsFor("Secret", secret))
	return why
}
