package acme

import (
	"crypto/x509"
	"errors"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/mholt/acmez/v3/acme"

	"headgate/component/acme/dns01"
	"headgate/component/acme/replica"
	"headgate/config"
	"headgate/internal/retry"
)

// failure describes a failed certificate order. Its methods classify the error, choose the retry delay, and explain it to the user.
type failure struct {
	err       error
	challenge config.Challenge
	// retryAfter is the CA's last Retry-After header. serverError is set if its last response had a 5xx status.
	asked       time.Duration
	serverError bool
	// dnsHint is a DNS problem that this host has noticed, for example that the name resolves to another server.
	elsewhere string
	unreached error // names a gateway host that did not get the challenge

	circumstances replica.Circumstances // the settings and DNS addresses at the time; a change of them allows an early retry
}

// kindUnavailable means that the CA did not respond, or had an internal error.
const unavailable = "unavailable"

// kind returns the ACME problem type of the CA's error, or kindUnavailable, or "" for a local error.
func (f failure) kind() string {
	refusal, refused := errors.AsType[acme.Problem](f.err)
	_, broken := errors.AsType[*url.Error](f.err)
	switch {
	case refused && refusal.Type == acme.ProblemTypeRateLimited: // a rate limit keeps its type even with a 5xx status
	case f.serverError, refused && refusal.Status >= http.StatusInternalServerError, broken && !errors.Is(f.err, dns01.ErrProvider):
		return unavailable
	case refused && len(refusal.Subproblems) == 1:
		return refusal.Subproblems[0].Type
	}
	return refusal.Type
}

// inValidation reports whether the CA has checked the name, and the check has failed.
func (f failure) inValidation() bool {
	refusal, _ := errors.AsType[acme.Problem](f.err)
	_, is := refusal.Resource.(acme.Authorization)
	return is
}

// inAccount reports whether the order has not begun because there is no usable account.
func (f failure) inAccount() bool {
	return errors.Is(f.err, errAccountClosed) || errors.Is(f.err, errRegistration)
}

// retryDelay returns the time until the next attempt. leaf is the name's current certificate, or nil. With the default backoff, a name
// gets four attempts in the first hour, which stays below the five failed validations that Let's Encrypt allows.
func (f failure) pause(failures int, leaf *x509.Certificate, now time.Time) time.Duration {
	first := time.Minute
	longest := 6 * time.Hour
	switch f.kind() {
	case unavailable, acme.ProblemTypeBadNonce, acme.ProblemTypeAccountDoesNotExist:
		first = 2 * time.Second
		longest = 15 * time.Minute
	case acme.ProblemTypeRateLimited:
		if f.asked > 0 {
			return f.asked
		}
		first = time.Hour
	case acme.ProblemTypeCAA, acme.ProblemTypeRejectedIdentifier:
		first = time.Hour
		longest = 24 * time.Hour
	}
	if leaf != nil && leaf.NotAfter.After(now) { // leave time for several attempts before the certificate expires
		longest = min(longest, max(leaf.NotAfter.Sub(now)/4, 15*time.Minute))
	}
	return max(f.asked, retry.Backoff{Initial: first, Max: longest, Factor: 4}.Delay(failures-1))
}

var challengeURL = regexp.MustCompile(`(/acme-challenge/)[\w-]+`)

// privateLink matches a link with a query. When Let's Encrypt has paused an account, its error has such a link. Whoever has it can
// unpause the account, and can read the paused names of all namespaces in it.
var privateLink = regexp.MustCompile(`https://[!-~]+\?[!-~]+`)

// link returns the private link in a rate limit error, or "". Only the administrator may see it.
func (f failure) link() string {
	const maxBytes = 4096 // the link is replicated to other hosts, and must fit into one message
	refusal, _ := errors.AsType[acme.Problem](f.err)
	if link := privateLink.FindString(refusal.Detail); f.kind() == acme.ProblemTypeRateLimited && len(link) <= maxBytes {
		return link
	}
	return ""
}

// withLink returns the failure as the administrator sees it, in the log and in `headgate certificates`.
func withLink(s replica.State) string {
	if s.Failure == "" || s.FailureLink == "" {
		return s.Failure
	}
	return s.Failure + "; LINK is " + s.FailureLink
}

// String quotes the CA's error and suggests a fix. Tenants read it, so a private link is replaced by the word LINK.
func (f failure) String() string {
	refusal, refused := errors.AsType[acme.Problem](f.err)
	if !refused {
		if broken, is := errors.AsType[*url.Error](f.err); is && f.kind() == unavailable {
			return oneLine("the CA does not answer: " + innermost(broken).Error())
		}
		if errors.Is(f.err, errAccountClosed) {
			return oneLine(f.err.Error()) + "; " + f.advice()
		}
		// Remove the context that the acmez library adds around the error.
		message, _, _ := strings.Cut(f.err.Error(), " (order=")
		return oneLine(strings.TrimPrefix(strings.TrimPrefix(message, "solving challenges: "), "presenting for challenge: "))
	}
	said := refusal.Detail
	if len(refusal.Subproblems) == 1 {
		said = refusal.Subproblems[0].Detail
	}
	said = challengeURL.ReplaceAllString(said, "${1}TOKEN") // the token differs with each attempt, and the message should not
	if f.kind() == acme.ProblemTypeRateLimited {
		said = privateLink.ReplaceAllString(said, "LINK")
	}
	parts := []string{`the CA says "` + oneLine(said) + `"`}
	if f.inValidation() {
		parts = append(parts, f.elsewhere)
		if f.unreached != nil {
			parts = append(parts, f.unreached.Error())
		}
	}
	return strings.Join(slices.DeleteFunc(append(parts, f.advice()), func(s string) bool { return s == "" }), "; ")
}

func (f failure) advice() string {
	switch {
	case errors.Is(f.err, errAccountClosed):
		return "the CA has closed this gateway's account; ask the administrator to run headgate certificates new-account"
	case errors.Is(f.err, errRegistration) && f.kind() == acme.ProblemTypeUnauthorized:
		return "the CA does not create an account; ask the administrator to check acme.eab"
	case f.link() != "":
		return "ask the administrator to open that link, which headgate certificates shows"
	}
	switch f.kind() {
	case acme.ProblemTypeCAA:
		return "add this CA to the CAA records of the domain"
	case acme.ProblemTypeRejectedIdentifier:
		return "write a name that this CA issues for, or name a Secret of your own"
	case acme.ProblemTypeRateLimited:
		return "it is tried again when the CA allows"
	case acme.ProblemTypeBadCSR, acme.ProblemTypeBadPublicKey:
		return "if the CA demands another type of key, ask the administrator to set acme.keyType"
	case acme.ProblemTypeExternalAccountRequired:
		return "ask the administrator to set acme.eab"
	case acme.ProblemTypeDNS, acme.ProblemTypeConnection, acme.ProblemTypeUnauthorized, acme.ProblemTypeIncorrectResponse, acme.ProblemTypeTLS:
		if !f.inValidation() {
			return ""
		}
		return map[config.Challenge]string{
			config.HTTP01:    "let all addresses of the name in public DNS lead to port 80 of this gateway",
			config.TLSALPN01: "let all addresses of the name in public DNS lead to port 443 of this gateway, with nothing between that ends TLS",
			config.DNS01:     "check that public DNS delegates the zone to the servers that got the TXT record",
		}[f.challenge]
	}
	return ""
}

// oneLine makes an untrusted text safe to display: it replaces control characters, and limits the length.
func oneLine(text string) string {
	const most = 400
	runes := []rune(strings.Join(strings.FieldsFunc(text, unicode.IsControl), " "))
	return string(runes[:min(len(runes), most)])
}
