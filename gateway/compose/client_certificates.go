package compose

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// noAuthority is one that no worker has, so that requests over https get 503.
const noAuthority = "none"

// requireCertificate gives a route the checks of its own object, and those of the oldest object that asks for the whole host.
func (h *hostBuild) requireCertificate(c *candidate, r *model.Route) string {
	if len(h.handshake.askers) == 0 {
		return ""
	}
	own := c.version.Listener.ClientCertificates
	if own != nil && !h.handshake.verified[c.entry] {
		return "its authorities for client certificates cannot be used"
	}
	step := model.ClientCertificate{Authority: h.handshake.authority, Verify: model.VerifyAnyCA, Cleartext: h.servedInCleartext(c, r)}
	asked := own != nil
	if asked {
		tighten(&step, own)
	}
	if first := h.askerFor(c.entry); first != nil && first != c.entry {
		asked = true
		tighten(&step, first.served.Listener.ClientCertificates)
		if !h.handshake.verified[first] {
			if why := h.closeForNeighbour(c, first.served); !step.Cleartext {
				return why
			}
			step.Authority = noAuthority
		}
	}
	if asked {
		r.Steps = append(r.Steps, step)
	}
	return ""
}

// askerFor returns the oldest object whose request for certificates applies to the paths of e, or nil. A younger object of
// another namespace changes nothing for them. A broken request counts only if it would keep clients out.
func (h *hostBuild) askerFor(e *entry) *entry {
	for _, asker := range h.handshake.askers {
		reaches := asker.served.Meta.Namespace == e.served.Meta.Namespace || compareAge(asker, e) <= 0
		if reaches && (h.handshake.verified[asker] || asker.served.Listener.ClientCertificates.Required()) {
			return asker
		}
	}
	return nil
}

func tighten(step *model.ClientCertificate, asked *claim.ClientCertificates) {
	step.Verify = step.Verify.Stricter(asked.Verify)
	step.ErrorPage, step.Pass = cmp.Or(step.ErrorPage, asked.ErrorPage), step.Pass || asked.Pass
	if asked.Subject != "" && !slices.Contains(step.Subjects, asked.Subject) {
		step.Subjects = append(step.Subjects, asked.Subject)
	}
}

// servedInCleartext reports whether the author of a path means it to be open over http: it is a path for ACME challenges, or its
// object neither requires certificates nor redirects to https.
func (h *hostBuild) servedInCleartext(c *candidate, r *model.Route) bool {
	exempt := func(prefix string) bool { return strings.HasPrefix(c.path.Value, prefix) }
	if slices.ContainsFunc(h.options.Settings.NoTLSRedirectPrefixes, exempt) {
		return true
	}
	if own := c.version.Listener.ClientCertificates; own != nil && own.Required() {
		return false
	}
	return !slices.ContainsFunc(r.Filters, func(f model.Filter) bool { _, ok := f.(model.RedirectHTTPS); return ok })
}

func (h *hostBuild) closeForNeighbour(c *candidate, asker *version) string {
	why := fmt.Sprintf("%s has host %q ask all clients for a certificate (%s), and these cannot be verified",
		asker.Key(), h.name, asker.Object.Setting(claim.SettingClientCertificates).Name)
	h.problems = append(h.problems, c.version.Problem(c.version.Object.RulesField(), problem.HostConflict,
		why+"; requests over https get 503; fix the problems of that object, or use another host"))
	return why
}
