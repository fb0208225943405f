package overview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/api/admin"
	"headgate/gateway/claim"
	"headgate/gateway/failure"
	"headgate/gateway/problem"
	"headgate/internal/health"
	"headgate/internal/shell"
)

// Causes returns one item for each thing to fix among the conditions, and the certificates and problems of status. Conditions that degrade
// the host come first, and then the other critical items.
func Causes(status admin.Status, conditions health.List) []Attention {
	problems := make([]Attention, len(status.Problems))
	itemOfProblem := map[string]*Attention{}
	expired := indexExpiredCertificates(status)
	for i, p := range status.Problems {
		problems[i] = describeProblem(p, howToFix(p, status, expired))
		if isServedExpired(p, expired) { // The object works, so it has a warning, but clients fail.
			problems[i].Severity = Critical
		}
		itemOfProblem[p.ID()] = &problems[i]
	}
	conditions = conditions.Sorted()
	items := make([]Attention, len(conditions))
	for i, c := range conditions {
		items[i] = Attention{
			Severity: c.Severity, Topic: string(c.Topic), Subject: c.Subject, Code: c.Code, Cause: cmp.Or(c.FailureReason, string(c.Code)),
			Sentence: admin.OneLine(c.Message), Remedy: admin.OneLine(c.Remedy),
		}
	}
	isEffect := make([]bool, len(conditions))
	for i, c := range conditions {
		cause := itemOfProblem[c.ProblemID]
		if at := indexOfCause(c, conditions, status.Counts); at >= 0 && at != i {
			cause = &items[at]
		}
		if at := slices.IndexFunc(status.Problems, func(p admin.Problem) bool { return explainsMissingEndpoints(p, c) }); at >= 0 {
			cause = &problems[at]
		}
		if cause != nil {
			isEffect[i] = true
			cause.Effects = append(cause.Effects, describeEffect(c))
		}
	}
	var degrading, others []Attention
	for i, c := range conditions {
		switch {
		case isEffect[i]:
		case c.Degrades:
			degrading = append(degrading, items[i])
		default:
			others = append(others, items[i])
		}
	}
	others = slices.Concat(others, expiringCertificates(status), expiringTLSDependencies(status),
		foldUsersOfSecrets(status.Problems, problems))
	slices.SortStableFunc(others, criticalFirst)
	return append(degrading, others...)
}

func explainsMissingEndpoints(p admin.Problem, c health.Condition) bool {
	return c.FailureReason == string(failure.NoEndpoints) && p.Field == "spec.externalName" && !p.Warning &&
		c.Service == p.Namespace+"/"+p.Name
}

// foldUsersOfSecrets turns the warnings of the objects that use an invalid Secret into effects of its own problem. items[i] is problems[i].
func foldUsersOfSecrets(problems []admin.Problem, items []Attention) []Attention {
	invalidSecrets := newSecretIndex()
	for i, p := range problems {
		if p.Kind == "Secret" && p.Reason == string(problem.InvalidCertificate) && !p.Warning {
			invalidSecrets.add(p.Namespace+"/"+p.Name, i)
		}
	}
	for i, p := range problems {
		if !p.Warning || p.Reason != string(problem.InvalidCertificate) {
			continue
		}
		if at, found := invalidSecrets.findOnly(p); found {
			items[at].Effects = append(items[at].Effects, items[i].Sentence)
			items[i] = Attention{}
		}
	}
	return slices.DeleteFunc(items, func(item Attention) bool { return item.Sentence == "" })
}

// criticalFirst relies on "critical" sorting before "warning".
func criticalFirst(a, b Attention) int { return cmp.Compare(a.Severity, b.Severity) }

// indexOfCause returns the condition whose fix also ends c, which may be c itself, or -1. The rules must form no chain, because the effects
// of an effect would be lost.
func indexOfCause(c health.Condition, all health.List, served admin.Counts) int {
	firstWith := func(codes ...health.Code) int {
		return slices.IndexFunc(all, func(other health.Condition) bool { return slices.Contains(codes, other.Code) })
	}
	switch {
	case c.Code == health.ServingLastKnownGood || c.Code == health.StateTooOld:
		return firstWith(health.SourceNotSynced, health.SourceUnreadable, health.SourceFailing)
	case c.Code == health.VIPProxyNotReady || c.Code == health.StateIncomplete:
		return firstWith(health.ProxyUnreachable)
	case c.Code == health.NoStandby:
		return firstWith(health.MemberDown)
	case c.Code == health.HostGivesWay:
		return slices.IndexFunc(all, func(other health.Condition) bool { return other.GradeFact != "" })
	case c.Code == health.NoEndpoints && served.Upstreams == 1:
		if at := slices.IndexFunc(all, failsWithoutEndpoints); at >= 0 {
			return at
		}
		return firstWith(health.PodsNotReady)
	case c.Code == health.PodsNotReady:
		return slices.IndexFunc(all, func(other health.Condition) bool { return failsWithoutEndpoints(other) && other.Service == c.Service })
	case isAboutRequests(c) && c.Service != "":
		return slices.IndexFunc(all, func(other health.Condition) bool {
			return other.FailureReason == c.FailureReason && other.Service == c.Service && other.ServicePort == c.ServicePort
		})
	}
	return -1
}

func isAboutRequests(c health.Condition) bool {
	return c.Code == health.RouteFailing || c.Code == health.RouteUnanswered
}

func failsWithoutEndpoints(c health.Condition) bool {
	return c.FailureReason == string(failure.NoEndpoints)
}

func describeEffect(c health.Condition) string {
	switch {
	case !isAboutRequests(c):
		return admin.OneLine(c.Message)
	case c.ProblemID == "":
		return admin.OneLine("requests for " + cmp.Or(c.Subject, "any host") + " are failing too")
	}
	return admin.OneLine("requests for " + cmp.Or(c.Subject, "any host") + " are failing")
}

const expiryLayout = "2006-01-02 15:04 UTC"

func expiringCertificates(status admin.Status) (items []Attention) {
	expiring := slices.DeleteFunc(slices.Clone(status.Certificates), func(cert admin.Certificate) bool {
		isFromSecret := strings.Contains(cert.ID, "/") // The ID of the generated default certificate has no namespace.
		return !isFromSecret || cert.NotAfter.IsZero() || !cert.ExpiresSoon(status.Time)
	})
	slices.SortStableFunc(expiring, func(x, y admin.Certificate) int { return x.NotAfter.Compare(y.NotAfter) })
	mayBeReported := reportedExpiries(status.Problems)
	for _, cert := range expiring {
		item := Attention{
			Severity: Warning, Topic: "certificate", Subject: cert.ID, Cause: "CertificateExpiring", Remedy: howToRenew(cert.ID, status.Source),
		}
		verb := "expires"
		if cert.NotAfter.Before(status.Time) {
			if mayBeReported(cert.ID) {
				continue
			}
			item.Severity, item.Cause, verb = Critical, string(problem.CertificateExpired), "expired"
		}
		date := cert.NotAfter.UTC().Format(expiryLayout)
		item.Sentence = admin.OneLine(fmt.Sprintf("the certificate %s %s on %s", cert.ID, verb, date))
		items = append(items, item)
	}
	return items
}

func isExpiry(p admin.Problem) bool { return p.Reason == string(problem.CertificateExpired) }

// CountWarnings returns how many of the objects' problems Causes shows as warnings. The others are errors.
func CountWarnings(status admin.Status) (count int) {
	expired := indexExpiredCertificates(status)
	for _, p := range status.Problems {
		if p.Warning && !isServedExpired(p, expired) {
			count++
		}
	}
	return count
}

// isServedExpired is false if the host has a better certificate instead.
func isServedExpired(p admin.Problem, expired secretIndex) (isServed bool) {
	if isExpiry(p) {
		_, isServed = expired.findOnly(p)
	}
	return isServed
}

func howToRenew(secret string, source admin.Source) string {
	namespace, name, _ := strings.Cut(admin.OneLine(secret), "/")
	switch {
	case namespace == claim.IssuedNamespace:
		return "headgate certificates" // It shows why ACME has not renewed the certificate.
	case source.Kind == "cluster":
		return fmt.Sprintf("kubectl -n %s create secret tls %s --cert=tls.crt --key=tls.key --dry-run=client -o yaml | kubectl apply -f -",
			shell.Quote(namespace), shell.Quote(name))
	}
	return `printf '  tls.crt: %s\n  tls.key: %s\n' "$(base64 -w0 tls.crt)" "$(base64 -w0 tls.key)"  # put these under data of the Secret`
}

func describeProblem(p admin.Problem, remedy string) Attention {
	place := p.Place()
	if p.Origin != "" { // The remedy has the field.
		place = p.Object()
	}
	return Attention{
		Severity: p.Severity(), Topic: "route", Subject: strings.TrimPrefix(p.Namespace+"/"+p.Name, "/"), Cause: p.Reason,
		Sentence: admin.OneLine(place+": ") + admin.OneLine(p.Message), Remedy: admin.OneLine(remedy),
	}
}

func howToFix(p admin.Problem, status admin.Status, expired secretIndex) string {
	switch {
	case isExpiry(p):
		if at, found := expired.findOnly(p); found {
			return howToRenew(status.Certificates[at].ID, status.Source)
		}
		return "headgate certificates"
	case p.Origin != "":
		return strings.TrimSuffix(p.Origin+": "+p.Field, ": ")
	case p.Name == "":
		return health.RunDoctor
	}
	command := "kubectl edit "
	// The fix may lie outside the object, such as in a NetworkPolicy, a ReferenceGrant or a Secret.
	elsewhere := []problem.Reason{
		"RefNotPermitted", "NotAllowedByListeners", problem.InvalidUsers, problem.InvalidSecret, problem.CertificateNotIssued,
	}
	if p.Field == "" || slices.Contains(elsewhere, problem.Reason(p.Reason)) {
		command = "kubectl describe "
	}
	command += shell.Quote(strings.ToLower(p.Kind) + "/" + p.Name)
	if p.Namespace != "" {
		command += " -n " + shell.Quote(p.Namespace)
	}
	return command
}
