package compare

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
)

// verdict is the result of comparing the old and the new gateway's responses to one request. Responses are compared by aspect: the
// status, the certificate, the body, each header, and so on.
type verdict struct {
	// unselected is true if clusters are compared, and the response did not depend on the cluster.
	unselected bool

	status   int       // the new gateway's status code, or 0 if it did not respond
	findings []finding // the aspects that differ
	noise    []aspect  // the aspects that were skipped because they vary on the old gateway itself
	// needsRecheck is true if a finding may be random, for example because the pods of a Service respond differently.
	doubtful bool
}

type finding struct {
	aspect
	before, after string
}

// compareResponses compares repeated responses of both gateways to the same request. If the status differs, it compares nothing else
// except the certificate.
func judge(olds, news []answer) verdict {
	v := verdict{status: news[0].status}
	answered := func(a answer) bool { return a.failure == "" }
	if i := slices.IndexFunc(olds, answered); i >= 0 && answered(news[0]) {
		shown := news[0].certificate
		if !slices.ContainsFunc(olds, func(a answer) bool { return answered(a) && a.certificate.value == shown.value }) {
			v.add(aspect{Certificate, ""}, olds[i].certificate.shown, shown.shown)
		}
	}
	sameStatus := func(list []answer) []answer {
		return slices.DeleteFunc(slices.Clone(list), func(a answer) bool { return a.status != v.status })
	}
	switch like := sameStatus(olds); {
	case len(like) == 0:
		cause := Status
		if !answered(olds[0]) || !answered(news[0]) {
			cause = NoAnswer
		}
		v.add(aspect{cause, olds[0].outcome() + " -> " + news[0].outcome()}, olds[0].summary(), news[0].summary())
	case len(like) == 1:
		// The old status varies, and a single matching response cannot show which other aspects are noise.
		v.noise = append(v.noise, aspect{Status, ""})
	default:
		v.compareFacts(like, sameStatus(news))
	}
	return v
}

// compareFacts compares all aspects of responses that have the same status.
func (v *verdict) compareFacts(olds, news []answer) {
	all := map[aspect]fact{}
	for _, a := range slices.Concat(olds, news) {
		maps.Copy(all, a.facts)
	}
	for _, at := range slices.SortedFunc(maps.Keys(all), aspect.compare) {
		before := olds[0].facts[at]
		after := news[0].facts[at]
		same := func(a answer) bool { return a.facts[at].value == before.value }
		other := func(a answer) bool { return !same(a) }
		lacks := func(a answer) bool { return a.facts[at].value == "" }
		// A header whose value varies is noise, unless the new gateway does not send it at all.
		lost := after.value == "" && !slices.ContainsFunc(olds, lacks)
		switch {
		case at == aspect{Header, "Content-Type"} && (olds[0].hasBuiltInPage() || news[0].hasBuiltInPage()):
		case at == aspect{Header, "X-Content-Type-Options"} && olds[0].hasBuiltInPage() && news[0].hasBuiltInPage():
			// These two headers belong to a gateway's built-in error page, which is not compared. Traefik sends the second with its 404.
		case slices.ContainsFunc(olds, other) && !lost:
			v.noise = append(v.noise, at)
		case at.cause == Redirect && slices.ContainsFunc(v.findings, func(f finding) bool { return f.aspect == aspect{Redirect, ""} }):
			// The redirect's target already differs, so its parameters add nothing.
		case !slices.ContainsFunc(news, same):
			v.add(at, before.shown, after.shown)
			v.doubtful = v.doubtful || before.value != "" && after.value != ""
		}
	}
}

func (v *verdict) add(at aspect, before, after string) {
	// Different values can look the same after redaction.
	if after == before {
		after += " (another value)"
	}
	v.findings = append(v.findings, finding{at, cmp.Or(before, "(none)"), cmp.Or(after, "(none)")})
}

func (a aspect) compare(b aspect) int {
	return cmp.Or(cmp.Compare(slices.Index(Causes(), a.cause), slices.Index(Causes(), b.cause)), cmp.Compare(a.subject, b.subject))
}

func (a answer) hasBuiltInPage() bool { return a.facts[aspect{Body, ""}].value == builtIn }

func (a answer) outcome() string { return cmp.Or(a.failure, strconv.Itoa(a.status)) }

func (a answer) summary() string {
	if to := a.facts[aspect{Redirect, ""}].shown; to != "" {
		return a.outcome() + " to " + to
	}
	return a.outcome()
}
