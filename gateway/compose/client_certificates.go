package compose

import (
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// asksCertificates tells whether ingress-nginx lets nobody without a certificate into the hosts of an Ingress. There that holds for the
// whole of each host.
func asksCertificates(annotations map[string]string, prefix string) bool {
	switch strings.TrimSpace(annotations[prefix+"auth-tls-verify-client"]) {
	case "off", "optional", "optional_no_ca":
		return false
	}
	return strings.TrimSpace(annotations[prefix+"auth-tls-secret"]) != ""
}

// withoutCertificate tells why a path is closed that ingress-nginx serves to clients with a certificate alone, or "". Over http nobody is
// asked for one: what is not redirected to https was open.
func (h *hostBuild) withoutCertificate(c *claim, filters []model.Filter) string {
	toHTTPS := func(f model.Filter) bool { _, ok := f.(model.RedirectHTTPS); return ok }
	inTheClear := func(prefix string) bool { return strings.HasPrefix(c.path.value, prefix) }
	if !h.certificates.reaches(c.entry) || !slices.ContainsFunc(filters, toHTTPS) || slices.ContainsFunc(h.options.Settings.NoTLSRedirectPrefixes, inTheClear) {
		return ""
	}
	asks := h.certificates.oldest.src.Key
	if _, known := h.certificateless[c.entry]; !known && c.entry.closed == "" {
		if h.certificateless == nil {
			h.certificateless = map[*entry]struct{}{}
		}
		h.certificateless[c.entry] = struct{}{}
		h.problems = append(h.problems, c.in.problem(c.path.field(), problem.Unsupported, fmt.Sprintf(
			"Ingress %s has host %q ask all clients for a certificate (auth-tls-secret), which is not served yet; what this Ingress serves there over https "+
				"answers 503, for it would be open to everybody; remove that annotation if it may be, or use another host", asks, h.name)))
	}
	return fmt.Sprintf("Ingress %s has the host ask clients for a certificate, which is not served yet", asks)
}
