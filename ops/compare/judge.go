package compare

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
)

// verdict is the result of one request.
type verdict struct {
	// unselected is true if clusters are compared, and the response did not depend on the cluster.
	unselected bool

	status   int // of the new gateway; 0 if it did not answer
	findings []finding
	noise    []aspect
	// doubtful is set if a finding may be chance, as when the pods of a Service answer differently.
	doubtful bool
}

type finding struct {
	aspect
	before, after string
}

// judge compares the answers to one request. What varies among those of the old gateway is noise.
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
		v.noise = append(v.noise, aspect{Status, ""}) // one answer does not tell what else is noise
	default:
		v.compareFacts(like, sameStatus(news))
	}
	return v
}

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
		// The value of a header may be noise; its absence is not.
		lost := after.value == "" && !slices.ContainsFunc(olds, lacks)
		switch {
		case at == aspect{Header, "Content-Type"} && (olds[0].hasBuiltInPage() || news[0].hasBuiltInPage()):
		case at == aspect{Header, "X-Content-Type-Options"} && olds[0].hasBuiltInPage() && news[0].hasBuiltInPage():
			// It belongs to the page, which is not compared. Traefik sends it with its 404.
		case slices.ContainsFunc(olds, other) && !lost:
			v.noise = append(v.noise, at)
		case at.cause == Redirect && slices.ContainsFunc(v.findings, func(f finding) bool { return f.aspect == aspect{Redirect, ""} }):
			// The parameters of a redirect to another page add nothing.
		case !slices.ContainsFunc(news, same):
			v.add(at, before.shown, after.shown)
			v.doubtful = v.doubtful || before.value != "" && after.value != ""
		}
	}
}

func (v *verdict) add(at aspect, before, after string) {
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
