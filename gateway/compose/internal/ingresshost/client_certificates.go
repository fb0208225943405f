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

// readClientCA reads the CA Secret that an Ingress references for client certificates (auth-tls-secret). If the Secret cannot be used,
// it records a problem and returns nil.
func (h *ingressBuild) readClientCA(v *versions.Version) *certs.Authority {
	key := v.Listener.ClientCertificates.Secret.In(v.Meta.Namespace)
	if key.Name == "" {
		return nil // The annotation parser has already reported this.
	}
	if key.Namespace != v.Meta.Namespace {
		h.reportClientCAProblem(v, problem.InvalidAnnotation,
			fmt.Sprintf("Secret %s is in another namespace; copy it into namespace %s and write its name here", key, v.Meta.Namespace))
		return nil
	}
	// Rebuild the host when the Secret changes, and have the daemon fetch the Secret by name.
	h.SeenSecrets = append(h.SeenSecrets, key)
	h.PeerSecretKeys = append(h.PeerSecretKeys, key)
	src := h.Inputs.Secrets[key]
	if src == nil {
		message := fmt.Sprintf("there is no Secret %s; create it with the key ca.crt", problem.SecretName(key))
		h.Problems = append(h.Problems, clientCAProblem(v, problem.SecretNotFound, message).WaitsFor("Secret", key))
		return nil
	}
	if src.Draft != nil { // The Secret's manifest has an invalid edit.
		h.reportClientCAProblem(v, problem.ClosedForProtection, fmt.Sprintf("Secret %s cannot be used: %s", key, snapshot.HasDraft))
		return nil
	}
	parsed := h.stage.servers.authorities.GetOrParse(src, certs.ParseAuthority)
	if parsed.Err != nil {
		h.reportClientCAProblem(v, problem.InvalidCertificate, fmt.Sprintf("Secret %s cannot be used: %v", key, parsed.Err))
		return nil
	}
	return parsed.Value
}

func (h *ingressBuild) reportClientCAProblem(v *versions.Version, reason problem.Reason, message string) {
	h.Problems = append(h.Problems, clientCAProblem(v, reason, message))
}

func clientCAProblem(v *versions.Version, reason problem.Reason, message string) problem.Problem {
	return v.Problem(v.Object.Setting("auth-tls-secret").Field, reason, message).Until(problem.PathsClosed)
}

// noAuthority is a CA name that no nginx worker knows, so HTTPS requests that need it get 503.
const noAuthority = "none"

// requireCertificate adds client certificate verification to a route. It combines the settings of the route's own Ingress with those
// of the oldest Ingress that requests certificates, which apply to the whole host. It returns a reason if the route must fail closed.
func (h *ingressBuild) requireCertificate(c *candidate, r *model.Route) string {
	if len(h.handshake.requesters) == 0 {
		return ""
	}
	own := c.Version.Listener.ClientCertificates
	// A host has only one CA in its TLS handshake. verified holds the Ingresses whose CA is that one.
	if own != nil && !h.handshake.verified[c.Entry] {
		return "its authorities for client certificates cannot be used"
	}
	// Start with the weakest verification. Tighten merges in the settings of an Ingress, and the stricter ones win.
	check := clientcertificate.Filter{Authority: h.handshake.authority, Verify: model.VerifyAnyCA, Cleartext: h.servedInCleartext(c, r)}
	requested := own != nil
	if requested {
		check.Tighten(own)
	}
	if hostWideIngress := h.hostWideRequester(c.Entry); hostWideIngress != nil && hostWideIngress != c.Entry {
		requested = true
		check.Tighten(hostWideIngress.Served.Listener.ClientCertificates)
		// If that Ingress's CA is unusable, fail closed. A path that is also served over plain HTTP fails only its HTTPS requests.
		if !h.handshake.verified[hostWideIngress] {
			why := h.reportUnusableHostCA(c, hostWideIngress.Served)
			if !check.Cleartext {
				return why
			}
			check.Authority = noAuthority
		}
	}
	if requested {
		r.Filters = append(r.Filters, check)
	}
	return ""
}

// hostWideRequester returns the oldest Ingress whose request for client certificates applies to the paths of e, or nil. A younger
// Ingress of another namespace does not affect them. An Ingress whose CA is unusable counts only if it makes certificates mandatory.
func (h *ingressBuild) hostWideRequester(e *core.Entry) *core.Entry {
	for _, requester := range h.handshake.requesters {
		applies := requester.Served.Meta.Namespace == e.Served.Meta.Namespace || core.CompareAge(requester, e) <= 0
		if !applies {
			continue
		}
		if h.handshake.verified[requester] || requester.Served.Listener.ClientCertificates.Required() {
			return requester
		}
	}
	return nil
}

// servedInCleartext reports whether a path is meant to be reachable over plain HTTP. That is the case for ACME challenges, and if its
// Ingress neither requires client certificates nor redirects to HTTPS.
func (h *ingressBuild) servedInCleartext(c *candidate, r *model.Route) bool {
	exempt := func(prefix string) bool { return strings.HasPrefix(c.Path.Value, prefix) }
	if slices.ContainsFunc(h.Options.Settings.NoTLSRedirectPrefixes, exempt) {
		return true
	}
	if own := c.Version.Listener.ClientCertificates; own != nil && own.Required() {
		return false
	}
	return !slices.ContainsFunc(r.Inline, func(f model.Inline) bool { _, ok := f.(model.RedirectHTTPS); return ok })
}

// reportUnusableHostCA reports that a path fails because another Ingress of the host requires certificates from an unusable CA. It
// returns the reason.
func (h *ingressBuild) reportUnusableHostCA(c *candidate, requester *versions.Version) string {
	why := fmt.Sprintf("%s has host %q ask all clients for a certificate (%s), and these cannot be verified",
		requester.Key(), h.Name, requester.Object.Setting("auth-tls-secret").Name)
	p := c.Version.Problem(c.Version.Object.RulesField(), problem.HostConflict,
		why+"; requests over https get 503; fix the problems of that object, or use another host")
	// WaitsFor makes the admission webhook accept this Ingress. It may be the ACME solver that cert-manager needs to create the other
	// Ingress's Secret.
	secret := requester.Listener.ClientCertificates.Secret.In(requester.Meta.Namespace)
	h.Problems = append(h.Problems, p.WithEffect(problem.Refused).WaitsFor("Secret", secret))
	return why
}
