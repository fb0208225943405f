// Package failure lists the reasons for which a request or a TLS handshake can fail, such as "connection-refused". The proxy records one
// reason for each failed request. Logs, metrics, Events and commands all take their wording from this package.
//
// The tables in reasons.go generate lua/headgate/telemetry/reason_list.lua and docs/reference/failure-reasons.md.
package failure

import "headgate/internal/lazyregexp"

//go:generate go test . -run TestGeneratedFilesAreCurrent -update

// Reason names the cause of a failure. Queries and alerts depend on these names, so a released name never changes.
type Reason string

// These are the reasons that Go code treats specially.
const (
	RouteClosed       Reason = "route-closed"
	NoEndpoints       Reason = "no-endpoints"
	BodyTooLarge      Reason = "body-too-large"
	ConnectionRefused Reason = "connection-refused"
	Application400    Reason = "application-400"
	Application4xx    Reason = "application-4xx"
	ClientGaveUp      Reason = "client-gave-up"
)

// Class decides how prominently failures are reported.
type Class string

const (
	// Fault means that something is broken. A route with many faults gets a Kubernetes Event and a status condition.
	Fault Class = "fault"
	// Refusal means that the request was declined or abandoned, perhaps on purpose, for example by a rate limit.
	// A route with many refusals gets an Event.
	Refusal Class = "refusal"
	// Routine failures, such as 401 and 404, happen on every healthy site. They never cause an Event.
	Routine Class = "routine"
)

// Description explains a reason.
type Description struct {
	Reason Reason
	Class  Class
	// Statuses lists the status codes that clients usually get, such as "429, 503".
	Statuses string
	// Explanation completes the sentence "The request failed because …".
	Explanation string
	// Advice consists of whole sentences, and names the setting that changes the outcome.
	Advice string
	// AboutBackend is true if the cause lies with the route's Service or its pods.
	AboutBackend bool
}

var serverErrorStatus = lazyregexp.New(`\b5\d\d\b|any`)

func (d Description) CanBeServerError() bool { return serverErrorStatus.MatchString(d.Statuses) }

// Describe explains a reason. It also accepts an unknown one, which a host with a newer release may report.
func Describe(reason Reason) Description {
	for _, description := range Reasons() {
		if description.Reason == reason {
			return description
		}
	}
	return Description{Reason: reason, Class: Routine, Explanation: "this release does not know the reason", Advice: "Upgrade this host."}
}
