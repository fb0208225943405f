package compose

import (
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// withoutCertificate says why a path is closed that ingress-nginx serves to clients with a certificate alone, or "". Over http nobody is
// asked for one: what is not redirected to https was open.
func (h *hostBuild) withoutCertificate(c *candidate, filters []model.Filter) string {
	toHTTPS := func(f model.Filter) bool { _, ok := f.(model.RedirectHTTPS); return ok }
	inTheClear := func(prefix string) bool { return strings.HasPrefix(c.path.Value, prefix) }
	if !h.certificates.reaches(c.entry) || !slices.ContainsFunc(filters, toHTTPS) || slices.ContainsFunc(h.options.Settings.NoTLSRedirectPrefixes, inTheClear) {
		return ""
	}
	asks := h.certificates.oldest.served
	if _, known := h.certificateless[c.entry]; !known && c.entry.closed == "" {
		if h.certificateless == nil {
			h.certificateless = map[*entry]struct{}{}
		}
		h.certificateless[c.entry] = struct{}{}
		h.problems = append(h.problems, c.version.Problem(c.fields().Whole, problem.Unsupported, fmt.Sprintf(
			"%s has host %q ask all clients for a certificate (%s), which is not served yet; what this %s serves there over https "+
				"answers 503, for it would be open to everybody; remove that annotation if it may be, or use another host",
			asks.Key(), h.name, asks.Object.Setting(claim.SettingClientCertificates).Name, c.version.Kind)))
	}
	return fmt.Sprintf("%s has the host ask clients for a certificate, which is not served yet", asks.Key())
}
