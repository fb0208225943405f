package urlmatch

import (
	"regexp"
	"strings"

	"headgate/gateway/claim"
)

// ACMEChallenges are fetched over plain HTTP. The Ingresses that cert-manager adds for them must not disturb passthrough.
const ACMEChallenges = "/.well-known/acme-challenge/"

// A solver is the path of an Ingress that answers one HTTP-01 challenge, as cert-manager makes it. Its host may be served by the routes of
// a Gateway. The path is then added to the listener, and the Ingress takes nothing else from the routes.

// challengePath has a token as in RFC 8555 section 8.3.
var challengePath = regexp.MustCompile(`^` + regexp.QuoteMeta(ACMEChallenges) + `[A-Za-z0-9_-]+$`)

// IsSolver reports whether a path answers one ACME HTTP-01 challenge, like those that cert-manager creates.
func IsSolver(p claim.Path) bool {
	return strings.HasPrefix(p.Value, ACMEChallenges) && challengePath.MatchString(p.Value)
}
