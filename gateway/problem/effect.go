package problem

// Effect says how a problem in a Kubernetes object affects that object's traffic.
type Effect uint8

const (
	// Served means that traffic flows in spite of the problem.
	Served Effect = iota
	// LastGood means that an earlier, valid version is served in place of the broken one.
	LastGood
	// LeftOut means that the broken part is ignored, such as a path that an older object owns. The rest is served.
	LeftOut
	// NoBackend means that requests fail because there is nowhere to send them, for example while a Service is missing.
	NoBackend
	// Refused means that the gateway fails closed: it rejects requests although their backend may be healthy.
	Refused
)

func (e Effect) String() string {
	return [...]string{"served", "last good", "left out", "no backend", "refused"}[e]
}

// defaultEffect returns the effect of an error with this reason, unless the reporting code overrides it. A reason that is not listed here
// gives Refused, the most severe effect, so that `headgate check` never hides a new kind of error.
func (r Reason) defaultEffect() Effect {
	switch r {
	case BackendNotFound, PortNotFound, InvalidBackend, InvalidExternalName, UnresolvedExternalName, AddressRefused, PodsUnreachable,
		PodsBlocked, PodsSilent:
		return NoBackend
	case UnreadableInput, ClassNotFound, NoRules, InvalidHost, HostConflict, PathConflict, PortConflict, PortTaken, CanaryUnmatched,
		UnusedAnnotation, TooManyPorts, AllocationFailed, InvalidPool, InvalidBGP, NoMatchingParent, StatusConflict,
		// The remaining reasons are those of Gateway API's status conditions.
		"NotAllowedByListeners", "NoMatchingListenerHostname", "NotAllowed", "TargetNotFound", "Conflicted":
		return LeftOut
	default:
		return Refused
	}
}

// Outcome is a predefined pair of an Effect and the phrase that describes it in a message.
type Outcome uint8

// The common outcomes. In these names, "Closed" means that the gateway fails closed, and rejects the requests.
const (
	PathsClosed Outcome = iota
	ObjectClosed
	RequestsFail
	RoutesClosed
	PolicyClosed
	RegexClosed
	ConnectionsRefused
	LastGoodServed
	LastGoodPolicyServed
	CanaryUnused
	SettingIgnored
	ServedWithout
	NotMirrored
)

func (o Outcome) describe(kind string) (Effect, string) {
	switch o {
	case PathsClosed:
		return Refused, "the paths return 503"
	case ObjectClosed:
		return Refused, "its paths return 503"
	case RequestsFail:
		return Refused, "the requests fail"
	case RoutesClosed:
		return Refused, "its routes fail closed"
	case PolicyClosed:
		return Refused, "the routes of the policy fail closed"
	case RegexClosed:
		return Refused, "all paths that begin with the text before its first special character return 503"
	case ConnectionsRefused:
		return Refused, "connections are refused"
	case LastGoodServed:
		return LastGood, "the last good version of the " + kind + " is served"
	case LastGoodPolicyServed:
		return LastGood, "the last good version of the policy is served"
	case CanaryUnused:
		return LeftOut, "the canary gets no requests"
	case SettingIgnored:
		return LeftOut, "this setting is ignored"
	case ServedWithout:
		return LeftOut, "the paths are served without it"
	case NotMirrored:
		return LeftOut, "requests are not mirrored"
	}
	panic("problem: unknown outcome")
}

func (p Problem) WithOutcome(o Outcome) Problem { return p.UntilThen(o.describe(p.Object.Kind)) }

func (p Problem) UntilThen(effect Effect, wording string) Problem {
	p.Effect = effect
	p.Consequence = "; until then " + wording
	p.Message += p.Consequence
	return p
}

// WithEffect sets the effect of a problem whose message already describes it.
func (p Problem) WithEffect(effect Effect) Problem {
	p.Effect = effect
	return p
}
