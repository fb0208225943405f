package admission

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/closure"
	"headgate/gateway/compose"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/ingress"
	"headgate/internal/lazyregexp"
)

// Verdict is the result of validating Kubernetes objects for the admission webhook or `headgate lint`.
type Verdict struct {
	// Problems is sorted. Any problem that is not a Warning is a reason to reject the object.
	Problems []problem.Problem
	// Unchecked has one sentence for each check that had to be skipped.
	Unchecked []string
	// Built is the configuration that would be served if the change were accepted. Only Review sets it.
	Built *compose.Result
	// Closed lists the served routes that a change of an EdgePolicy closes. ClosedElsewhere counts the routes that are not listed, because
	// they belong to other namespaces.
	Closed          []closure.Route
	ClosedElsewhere int
}

func (v *Verdict) addUnchecked(unchecked string) {
	if !slices.Contains(v.Unchecked, unchecked) {
		v.Unchecked = append(v.Unchecked, unchecked)
	}
}

func classify(problems []problem.Problem) []problem.Problem {
	kinds := Kinds()
	for i := range problems {
		p := &problems[i]
		p.Warning = isWarningForAdmission(*p, kinds)
	}
	slices.SortFunc(problems, problem.Compare)
	return problems
}

func isWarningForAdmission(p problem.Problem, validatedKinds []string) bool {
	if p.Reason == problem.ConfigRejected {
		// A setting that nginx rejects is always an error here. The build may call it a warning, for example for an invalid cipher list, because
		// it can serve the host without that setting.
		return false
	}
	if isMissingDependency(p) {
		return true
	}
	if p.Reason == problem.UnreadableInput {
		return p.Warning // A broken YAML file has no kind, so the check for other kinds below would turn its error into a warning.
	}
	if !slices.Contains(validatedKinds, p.Object.Kind) {
		return true
	}
	return p.Warning
}

// isMissingDependency reports whether creating another object, such as a Service, would resolve the problem.
// That must not cause a rejection, because Helm, cert-manager and kubectl create objects in any order.
func isMissingDependency(p problem.Problem) bool {
	switch p.Reason {
	case problem.BackendNotFound, problem.PortNotFound, problem.SecretNotFound, problem.ClassNotFound, problem.CanaryUnmatched,
		problem.UnresolvedExternalName, problem.GeoIPUnavailable, problem.PolicyNotFound, problem.PolicyNotShared, problem.PolicyNotReady,
		problem.PluginNotFound, problem.MappingNotConfirmed,
		"RefNotPermitted": // Gateway API's reason for a missing ReferenceGrant.
		return true
	case "NoValidCACertificate":
		// This reason of Gateway API is only a summary. Each CA reference has its own problem, which decides about the rejection.
		return true
	default:
		return !p.Missing.IsZero()
	}
}

// relevantProblems picks, from the thousands of problems that a cluster may have, those that matter for the subject, which is the object
// under review.
func relevantProblems(build, otherBuild *compose.Result, subject problem.Object) []problem.Problem {
	var found []problem.Problem
	// Both lists are sorted, so each search continues where the previous search ended.
	otherProblems := otherBuild.Problems
	for i := range build.Problems {
		p := &build.Problems[i]
		if p.Object.Namespace != subject.Namespace {
			continue
		}
		var inBoth bool
		otherProblems, inBoth = skipPastProblem(otherProblems, p)
		if !inBoth || isAbout(*p, subject) {
			found = append(found, *p)
		}
	}
	return found
}

func skipPastProblem(sorted []problem.Problem, p *problem.Problem) (remaining []problem.Problem, found bool) {
	// Two builds mostly have the same problems, so p is usually the first element, and no search is needed.
	if len(sorted) > 0 && sorted[0] == *p {
		return sorted[1:], true
	}
	index, found := slices.BinarySearchFunc(sorted, *p, problem.Compare)
	if found {
		return sorted[index+1:], true
	}
	return sorted[index:], false
}

// The caller must already have compared the namespaces.
func isAbout(p problem.Problem, subject problem.Object) bool {
	return p.Object.Kind == subject.Kind && p.Object.Name == subject.Name
}

// Only a new problem of the subject can be a reason to reject the change, so all others become warnings.
func diffProblems(before, after []problem.Problem, subject problem.Object) []problem.Problem {
	existedBefore := matchWithOldProblems(before, after)
	var reported []problem.Problem
	for i, p := range after {
		isAboutOtherObject := !isAbout(p, subject)
		if isAboutOtherObject && existedBefore[i] {
			continue
		}
		if isAboutOtherObject || existedBefore[i] {
			p.Warning = true
		}
		reported = append(reported, p)
	}
	return reported
}

// matchWithOldProblems reports for each problem in after whether it already existed in before.
//
// An existing problem can look different after an edit. Inserting a path changes its field from paths[0] to paths[1], and replacing a bad
// value with another bad value changes its message. So the problems are compared in three passes: first exactly, then ignoring the field,
// and then ignoring the message instead. Each old problem is matched only once, so a second copy of an old mistake counts as new.
func matchWithOldProblems(before, after []problem.Problem) []bool {
	existedBefore := make([]bool, len(after))
	oldIsMatched := make([]bool, len(before))
	exactly := func(p problem.Problem) problem.Problem { return p }
	ignoringField := func(p problem.Problem) problem.Problem {
		p.Field = ""
		return p
	}
	ignoringMessage := func(p problem.Problem) problem.Problem {
		return problem.Problem{Object: p.Object, Field: p.Field, Reason: p.Reason, Warning: p.Warning}
	}
	for _, normalize := range []func(problem.Problem) problem.Problem{exactly, ignoringField, ignoringMessage} {
		matchKey := func(p problem.Problem) problem.Problem {
			p.Object.UID = "" // each trial build gives the object another UID
			return normalize(p)
		}
		unmatchedOld := map[problem.Problem][]int{}
		for i, p := range before {
			if !oldIsMatched[i] {
				unmatchedOld[matchKey(p)] = append(unmatchedOld[matchKey(p)], i)
			}
		}
		for i, p := range after {
			key := matchKey(p)
			candidates := unmatchedOld[key]
			if !existedBefore[i] && len(candidates) > 0 {
				existedBefore[i] = true
				oldIsMatched[candidates[0]] = true
				unmatchedOld[key] = candidates[1:]
			}
		}
	}
	return existedBefore
}

// plainPath matches the paths that ingress-nginx accepts when its option strict-validate-path-type is on.
var plainPath = lazyregexp.New(`^/[[:alnum:]._/-]*$`)

// pathTypeProblems reports special characters in Ingress paths of type Exact or Prefix, such as "/a(.*)". Such a path can be served,
// but its author usually meant a regular expression. This is the only admission rule that gateway/compose does not check.
func (v *Validator) pathTypeProblems(build *compose.Result, object snapshot.Object) []problem.Problem {
	in, isIngress := object.(*snapshot.Ingress)
	if !isIngress || !v.config.StrictPathTypes {
		return nil
	}
	if _, isServed := slices.BinarySearchFunc(build.ServedObjects[ingress.Kind], in.Key, snapshot.Key.Compare); !isServed {
		return nil
	}
	var problems []problem.Problem
	for i, rule := range in.Spec.Rules {
		if rule.HTTP == nil {
			continue
		}
		for k, p := range rule.HTTP.Paths {
			hasStrictType := p.PathType != nil && *p.PathType != "ImplementationSpecific"
			if !hasStrictType || p.Path == "" || plainPath.MatchString(p.Path) {
				continue
			}
			fix := "write pathType: ImplementationSpecific"
			if prefix, isGlob := strings.CutSuffix(p.Path, "/*"); isGlob && plainPath.MatchString(prefix+"/") {
				fix = "write the Prefix " + problem.Quote(cmp.Or(prefix, "/")) + ", which also matches all paths below it"
			}
			problems = append(problems, problem.Problem{
				Object: problem.ObjectOf(ingress.Kind, &in.Meta), Field: fmt.Sprintf("spec.rules[%d].http.paths[%d].path", i, k),
				Reason: problem.InvalidPath,
				Message: fmt.Sprintf(
					"path %s cannot be used with pathType %s, which admits only letters, digits and \"/._-\" (strict-validate-path-type); %s",
					problem.Quote(p.Path), *p.PathType, fix),
			})
		}
	}
	return problems
}
