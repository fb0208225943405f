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

// authorityOf reads the Secret that a version names for client certificates, or reports why it cannot and returns nil.
func (h *ingressBuild) authorityOf(v *versions.Version) *certs.Authority {
	key := v.Listener.ClientCertificates.Secret.In(v.Meta.Namespace)
	if key.Name == "" {
		return nil // reported by the source
	}
	if key.Namespace != v.Meta.Namespace {
		h.refuseCertificates(v, problem.InvalidAnnotation,
			fmt.Sprintf("Secret %s is in another namespace; copy it into namespace %s and write its name here", key, v.Meta.Namespace))
		return nil
	}
	h.SeenSecrets = append(h.SeenSecrets, key)
	h.PeerSecretKeys = append(h.PeerSecretKeys, key)
	src := h.Inputs.Secrets[key]
	if src == nil {
		message := fmt.Sprintf("there is no Secret %s; create it with the key ca.crt", problem.SecretName(key))
		h.Problems = append(h.Problems, clientCAProblem(v, problem.SecretNotFound, message).WaitsFor("Secret", key))
		return nil
	}
	if src.Draft != nil {
		h.refuseCertificates(v, problem.ClosedForProtection, fmt.Sprintf("Secret %s cannot be used: %s", key, snapshot.HasDraft))
		return nil
	}
	a := h.stage.servers.authorities.Of(src, certs.ParseAuthority)
	if a.Err != nil {
		h.refuseCertificates(v, problem.InvalidCertificate, fmt.Sprintf("Secret %s cannot be used: %v", key, a.Err))
		return nil
	}
	return a.Value
}

func (h *ingressBuild) refuseCertificates(v *versions.Version, reason problem.Reason, message string) {
	h.Problems = append(h.Problems, clientCAProblem(v, reason, message))
}

func clientCAProblem(v *versions.Version, reason problem.Reason, message string) problem.Problem {
	return v.Problem(v.Object.Setting("auth-tls-secret").Field, reason, message).Until(problem.PathsClosed)
}

// noAuthority is one that no worker has, so that requests over https get 503.
const noAuthority = "none"

// requireCertificate gives a route the checks of its own object, and those of the oldest object that asks for the whole host.
func (h *ingressBuild) requireCertificate(c *candidate, r *model.Route) string {
	if len(h.handshake.askers) == 0 {
		return ""
	}
	own := c.Version.Listener.ClientCertificates
	if own != nil && !h.handshake.verified[c.Entry] {
		return "its authorities for client certificates cannot be used"
	}
	check := clientcertificate.Filter{Authority: h.handshake.authority, Verify: model.VerifyAnyCA, Cleartext: h.servedInCleartext(c, r)}
	asked := own != nil
	if asked {
		check.Tighten(own)
	}
	if first := h.askerFor(c.Entry); first != nil && first != c.Entry {
		asked = true
		check.Tighten(first.Served.Listener.ClientCertificates)
		if !h.handshake.verified[first] {
			if why := h.closeForNeighbour(c, first.Served); !check.Cleartext {
				return why
			}
			check.Authority = noAuthority
		}
	}
	if asked {
		r.Filters = append(r.Filters, check)
	}
	return ""
}

// askerFor returns the oldest object whose request for certificates applies to the paths of e, or nil. A younger object of
// another namespace changes nothing for them. A broken request counts only if it would keep clients out.
func (h *ingressBuild) askerFor(e *core.Entry) *core.Entry {
	for _, asker := range h.handshake.askers {
		reaches := asker.Served.Meta.Namespace == e.Served.Meta.Namespace || core.CompareAge(asker, e) <= 0
		if reaches && (h.handshake.verified[asker] || asker.Served.Listener.ClientCertificates.Required()) {
			return asker
		}
	}
	return nil
}

// servedInCleartext reports whether the author of a path means it to be open over http: it is a path for ACME challenges, or its
// object neither requires certificates nor redirects to https.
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

func (h *ingressBuild) closeForNeighbour(c *candidate, asker *versions.Version) string {
	why := fmt.Sprintf("%s has host %q ask all clients for a certificate (%s), and these cannot be verified",
		asker.Key(), h.Name, asker.Object.Setting("auth-tls-secret").Name)
	p := c.Version.Problem(c.Version.Object.RulesField(), problem.HostConflict,
		why+"; requests over https get 503; fix the problems of that object, or use another host")
	// The webhook must admit this object: it may be the solver that cert-manager needs in order to fill the neighbour's Secret.
	secret := asker.Listener.ClientCertificates.Secret.In(asker.Meta.Namespace)
	h.Problems = append(h.Problems, p.WithEffect(problem.Refused).WaitsFor("Secret", secret))
	return why
}
