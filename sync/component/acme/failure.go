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

	"headgate/sync/component/acme/dns01"
	"headgate/sync/config"
)

// failure is why an order brought no certificate.
type failure struct {
	err       error
	challenge config.Challenge
	// asked and serverError are from refusals.
	asked       time.Duration
	serverError bool
	// elsewhere and unreached are what this host has noticed: see leadsElsewhere and sharedSolver.
	elsewhere string
	unreached error
}

// unavailable is the kind of a CA that does not answer, or fails itself.
const unavailable = "unavailable"

// kind is the type of the CA's problem, or "" for a failure of this host.
func (f failure) kind() string {
	refusal, refused := errors.AsType[acme.Problem](f.err)
	_, broken := errors.AsType[*url.Error](f.err)
	switch {
	case refused && refusal.Type == acme.ProblemTypeRateLimited:
	case f.serverError, refused && refusal.Status >= http.StatusInternalServerError, broken && !errors.Is(f.err, dns01.ErrProvider):
		return unavailable
	case refused && len(refusal.Subproblems) == 1:
		return refusal.Subproblems[0].Type
	}
	return refusal.Type
}

// pause is the time until the next attempt. A name that fails its check gets four in the first hour: Let's Encrypt allows five.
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
	if leaf != nil && leaf.NotAfter.After(now) { // try several times before it ends
		longest = min(longest, max(leaf.NotAfter.Sub(now)/4, 15*time.Minute))
	}
	return max(f.asked, min(first<<(2*min(failures-1, 8)), longest))
}

var challengeURL = regexp.MustCompile(`(/acme-challenge/)[\w-]+`)

// String has the CA's own words, and what to do.
func (f failure) String() string {
	refusal, refused := errors.AsType[acme.Problem](f.err)
	if !refused {
		if broken, is := errors.AsType[*url.Error](f.err); is && f.kind() == unavailable {
			return oneLine("the CA does not answer: " + innermost(broken).Error())
		}
		message, _, _ := strings.Cut(f.err.Error(), " (order=")
		return oneLine(strings.TrimPrefix(strings.TrimPrefix(message, "solving challenges: "), "presenting for challenge: "))
	}
	said := refusal.Detail
	if len(refusal.Subproblems) == 1 {
		said = refusal.Subproblems[0].Detail
	}
	said = challengeURL.ReplaceAllString(said, "${1}TOKEN") // each attempt has another one
	parts := []string{`the CA says "` + oneLine(said) + `"`, f.elsewhere}
	if f.unreached != nil {
		parts = append(parts, f.unreached.Error())
	}
	return strings.Join(slices.DeleteFunc(append(parts, f.advice()), func(s string) bool { return s == "" }), "; ")
}

func (f failure) advice() string {
	switch f.kind() {
	case acme.ProblemTypeCAA:
		return "add this CA to the CAA records of the domain"
	case acme.ProblemTypeRejectedIdentifier:
		return "write a name that this CA issues for, or name a Secret of your own"
	case acme.ProblemTypeRateLimited:
		return "it is tried again when the CA allows"
	case acme.ProblemTypeExternalAccountRequired:
		return "ask the administrator to set acme.eab"
	case acme.ProblemTypeDNS, acme.ProblemTypeConnection, acme.ProblemTypeUnauthorized, acme.ProblemTypeIncorrectResponse, acme.ProblemTypeTLS:
		return map[config.Challenge]string{
			config.HTTP01:    "let all addresses of the name in public DNS lead to port 80 of this gateway",
			config.TLSALPN01: "let all addresses of the name in public DNS lead to port 443 of this gateway, with nothing between that ends TLS",
			config.DNS01:     "check that public DNS delegates the zone to the servers that got the TXT record",
		}[f.challenge]
	}
	return ""
}

// oneLine bounds a text of others, and takes control characters out.
func oneLine(text string) string {
	const most = 400
	runes := []rune(strings.Join(strings.FieldsFunc(text, unicode.IsControl), " "))
	return string(runes[:min(len(runes), most)])
}
