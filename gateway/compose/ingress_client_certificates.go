package compose

import (
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/filter/clientcertificate"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// noAuthority is one that no worker has, so that requests over https get 503.
const noAuthority = "none"

// requireCertificate gives a route the checks of its own object, and those of the oldest object that asks for the whole host.
func (h *ingressBuild) requireCertificate(c *candidate, r *model.Route) string {
	if len(h.handshake.askers) == 0 {
		return ""
	}
	own := c.version.Listener.ClientCertificates
	if own != nil && !h.handshake.verified[c.entry] {
		return "its authorities for client certificates cannot be used"
	}
	check := clientcertificate.Filter{Authority: h.handshake.authority, Verify: model.VerifyAnyCA, Cleartext: h.servedInCleartext(c, r)}
	asked := own != nil
	if asked {
		check.Tighten(own)
	}
	if first := h.askerFor(c.entry); first != nil && first != c.entry {
		asked = true
		check.Tighten(first.served.Listener.ClientCertificates)
		if !h.handshake.verified[first] {
			if why := h.closeForNeighbour(c, first.served); !check.Cleartext {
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
func (h *ingressBuild) askerFor(e *entry) *entry {
	for _, asker := range h.handshake.askers {
		reaches := asker.served.Meta.Namespace == e.served.Meta.Namespace || compareAge(asker, e) <= 0
		if reaches && (h.handshake.verified[asker] || asker.served.Listener.ClientCertificates.Required()) {
			return asker
		}
	}
	return nil
}

// servedInCleartext reports whether the author of a path means it to be open over http: it is a path for ACME challenges, or its
// object neither requires certificates nor redirects to https.
func (h *ingressBuild) servedInCleartext(c *candidate, r *model.Route) bool {
	exempt := func(prefix string) bool { return strings.HasPrefix(c.path.Value, prefix) }
	if slices.ContainsFunc(h.options.Settings.NoTLSRedirectPrefixes, exempt) {
		return true
	}
	if own := c.version.Listener.ClientCertificates; own != nil && own.Required() {
		return false
	}
	return !slices.ContainsFunc(r.Inline, func(f model.Inline) bool { _, ok := f.(model.RedirectHTTPS); return ok })
}

func (h *ingressBuild) closeForNeighbour(c *candidate, asker *version) string {
	why := fmt.Sprintf("%s has host %q ask all clients for a certificate (%s), and these cannot be verified",
		asker.Key(), h.name, asker.Object.Setting("auth-tls-secret").Name)
	p := c.version.Problem(c.version.Object.RulesField(), problem.HostConflict,
		why+"; requests over https get 503; fix the problems of that object, or use another host")
	// The webhook must admit this object: it may be the solver that cert-manager needs in order to fill the neighbour's Secret.
	secret := asker.Listener.ClientCertificates.Secret.In(asker.Meta.Namespace)
	h.problems = append(h.problems, p.WithEffect(problem.Refused).WaitsFor("Secret", secret))
	return why
}
