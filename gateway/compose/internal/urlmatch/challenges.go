package urlmatch

import (
	"regexp"
	"strings"

	"headgate/gateway/claim"
)

// ACMEChallenges is the path prefix of ACME HTTP-01 challenges. They use plain HTTP, so the Ingresses that cert-manager adds for them
// must not affect TLS passthrough.
const ACMEChallenges = "/.well-known/acme-challenge/"

// A solver is an Ingress path that cert-manager creates to respond to one challenge. If a Gateway serves the same hostname, only that
// path is added to the Gateway's listener, and the Gateway's routes keep all other requests.

// challengePath matches the prefix followed by a token, as defined in RFC 8555 section 8.3.
var challengePath = regexp.MustCompile(`^` + regexp.QuoteMeta(ACMEChallenges) + `[A-Za-z0-9_-]+$`)

// IsACMESolver reports whether a path answers one ACME HTTP-01 challenge, like those that cert-manager creates.
func IsACMESolver(p claim.Path) bool {
	return strings.HasPrefix(p.Value, ACMEChallenges) && challengePath.MatchString(p.Value)
}
