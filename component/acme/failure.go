package acme

import (
	"crypto/x509"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"headgate/component/acme/dns01"
	"headgate/component/acme/replica"
	"headgate/config"
	"headgate/internal/lazyregexp"
	"headgate/internal/retry"
	"headgate/internal/textfile"
)

type failure struct {
	err       error
	challenge config.Challenge
	// retryAfter is the CA's last Retry-After header. serverError is set if its last response had a 5xx status.
	retryAfter  time.Duration
	serverError bool
	// dnsHint is a DNS problem that this host has noticed, for example that the name resolves to another server.
	dnsHint        string
	replicationErr error // names a gateway host that did not get the challenge

	circumstances replica.Circumstances // the settings and DNS addresses at the time; a change of them allows an early retry
}

// kindUnavailable means that the CA did not respond, or had an internal error.
const kindUnavailable = "unavailable"

// kind returns the ACME problem type of the CA's error, or kindUnavailable, or "" for a local error.
func (f failure) kind() string {
	caProblem, fromCA := errors.AsType[acme.Problem](f.err)
	_, isNetworkError := errors.AsType[*url.Error](f.err)
	caUnreachable := isNetworkError && !errors.Is(f.err, dns01.ErrProvider) // an unreachable DNS provider is not the CA's fault
	caInternalError := fromCA && caProblem.Status >= http.StatusInternalServerError
	switch {
	case fromCA && caProblem.Type == acme.ProblemTypeRateLimited: // even with a 5xx status
		return acme.ProblemTypeRateLimited
	case f.serverError || caInternalError || caUnreachable:
		return kindUnavailable
	case fromCA && len(caProblem.Subproblems) == 1: // An order has only one name, and its subproblem is more specific.
		return caProblem.Subproblems[0].Type
	}
	return caProblem.Type // "" for a local error, because caProblem is then the zero value
}

func (f failure) isValidationFailure() bool {
	caProblem, _ := errors.AsType[acme.Problem](f.err)
	// The acmez library attaches the authorization to the error of a failed challenge.
	_, ok := caProblem.Resource.(acme.Authorization)
	return ok
}

func (f failure) isAccountFailure() bool {
	return errors.Is(f.err, errAccountClosed) || errors.Is(f.err, errRegistration)
}

// failuresInAWeek is how often a name fails in its first week: five times until the delay has reached six hours, and then four times a day.
const failuresInAWeek = 5 + 7*4

// The default delays are 1, 4, 16 and 64 minutes, and so on. A name thus gets four attempts in the first hour. Let's Encrypt allows five
// failed validations per hour, and pauses a name that keeps failing more than once a day.
func (f failure) retryDelay(failureCount int, leaf *x509.Certificate, now time.Time) time.Duration {
	initialDelay := time.Minute
	maxDelay := 6 * time.Hour
	if failureCount > failuresInAWeek {
		maxDelay = 24 * time.Hour
	}
	switch f.kind() {
	case kindUnavailable, acme.ProblemTypeBadNonce, acme.ProblemTypeAccountDoesNotExist: // these usually pass quickly
		initialDelay = 2 * time.Second
		maxDelay = 15 * time.Minute
	case acme.ProblemTypeRateLimited:
		if f.retryAfter > 0 {
			return f.retryAfter
		}
		initialDelay = time.Hour
	case acme.ProblemTypeCAA, acme.ProblemTypeRejectedIdentifier: // these last until somebody changes DNS or the name
		initialDelay = time.Hour
		maxDelay = 24 * time.Hour
	}
	if leaf != nil && leaf.NotAfter.After(now) { // leave time for several attempts before the certificate expires
		quarterOfRemainingLife := leaf.NotAfter.Sub(now) / 4
		maxDelay = min(maxDelay, max(quarterOfRemainingLife, 15*time.Minute))
	}
	backoff := retry.Backoff{Initial: initialDelay, Max: maxDelay, Factor: 4}
	return max(f.retryAfter, backoff.Delay(failureCount-1))
}

var challengeURL = lazyregexp.New(`(/acme-challenge/)[\w-]+`)

// privateLink matches a link with a query. When Let's Encrypt has paused an account, its error has such a link. Whoever has it can unpause
// the account, and can read the paused names of all namespaces in it.
var privateLink = lazyregexp.New(`https://[!-~]+\?[!-~]+`)

// Only the administrator may see the link.
func (f failure) findPrivateLink() string {
	const maxBytes = 4096 // the link is replicated to other hosts, and must fit into one message
	caProblem, _ := errors.AsType[acme.Problem](f.err)
	if link := privateLink.FindString(caProblem.Detail); f.kind() == acme.ProblemTypeRateLimited && len(link) <= maxBytes {
		return link
	}
	return ""
}

// state.Failure is the message for tenants, which has the word LINK in place of the private link.
func failureWithLink(state replica.State) string {
	if state.Failure == "" || state.FailureLink == "" {
		return state.Failure
	}
	return state.Failure + "; LINK is " + state.FailureLink
}

// String quotes the CA's error and suggests a fix. Tenants read it, so a private link is replaced by the word LINK.
func (f failure) String() string {
	caProblem, fromCA := errors.AsType[acme.Problem](f.err)
	if !fromCA {
		return f.describeLocalError()
	}
	detail := caProblem.Detail
	if len(caProblem.Subproblems) == 1 {
		detail = caProblem.Subproblems[0].Detail
	}
	detail = challengeURL.ReplaceAllString(detail, "${1}TOKEN") // the token differs with each attempt, and the message should not
	if f.kind() == acme.ProblemTypeRateLimited {
		detail = privateLink.ReplaceAllString(detail, "LINK")
	}
	parts := []string{`the CA says "` + oneLine(detail) + `"`}
	if f.isValidationFailure() {
		parts = append(parts, f.dnsHint)
		if f.replicationErr != nil {
			parts = append(parts, f.replicationErr.Error())
		}
	}
	parts = append(parts, f.suggestedFix())
	parts = slices.DeleteFunc(parts, func(part string) bool { return part == "" })
	return strings.Join(parts, "; ")
}

func (f failure) describeLocalError() string {
	if networkErr, ok := errors.AsType[*url.Error](f.err); ok && f.kind() == kindUnavailable {
		return oneLine("the CA does not answer: " + innermost(networkErr).Error())
	}
	if errors.Is(f.err, errAccountClosed) {
		return oneLine(f.err.Error()) + "; " + f.suggestedFix()
	}
	// The acmez library wraps the error as "solving challenges: presenting for challenge: ERROR (order=URL)". Keep only ERROR.
	message, _, _ := strings.Cut(f.err.Error(), " (order=")
	message = strings.TrimPrefix(message, "solving challenges: ")
	message = strings.TrimPrefix(message, "presenting for challenge: ")
	return oneLine(message)
}

func (f failure) suggestedFix() string {
	switch {
	case errors.Is(f.err, errAccountClosed):
		return "the CA has closed this gateway's account; ask the administrator to run headgate certificates new-account"
	case errors.Is(f.err, errRegistration) && f.kind() == acme.ProblemTypeUnauthorized:
		return "the CA refuses to create an account; ask the administrator to check acme.eab"
	case f.findPrivateLink() != "":
		return "ask the administrator to open that link, which headgate certificates shows"
	}
	switch f.kind() {
	case acme.ProblemTypeCAA:
		return "add this CA to the CAA records of the domain"
	case acme.ProblemTypeRejectedIdentifier:
		return "use a hostname that this CA accepts, or provide your own certificate in a Secret"
	case acme.ProblemTypeRateLimited:
		return "the order is retried when the CA's rate limit allows it"
	case acme.ProblemTypeBadCSR, acme.ProblemTypeBadPublicKey:
		return "if the CA demands another type of key, ask the administrator to set acme.keyType"
	case acme.ProblemTypeExternalAccountRequired:
		return "ask the administrator to set acme.eab"
	case acme.ProblemTypeDNS, acme.ProblemTypeConnection, acme.ProblemTypeUnauthorized, acme.ProblemTypeIncorrectResponse, acme.ProblemTypeTLS:
		if !f.isValidationFailure() {
			return ""
		}
		// Let's Encrypt uses these words only after the check from its own data center has succeeded.
		if strings.Contains(f.err.Error(), "During secondary validation") {
			return "the CA validates from several countries, and only some of them got through; " +
				"make sure that no firewall, CDN or DNS server filters by country or address"
		}
		fixByChallenge := map[config.Challenge]string{
			config.HTTP01: "make sure that port 80 on every public DNS address of the name leads to this gateway",
			config.TLSALPN01: "make sure that port 443 on every public DNS address of the name leads to this gateway, " +
				"and that no proxy in between terminates TLS",
			config.DNS01: "check that public DNS delegates the zone to the servers that got the TXT record",
		}
		return fixByChallenge[f.challenge]
	}
	return ""
}

func oneLine(text string) string {
	const maxBytes = 400
	return textfile.Shorten(textfile.OneLine(text), maxBytes)
}
