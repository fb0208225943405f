package admission

import (
	"fmt"
	"regexp"
	"slices"

	"headgate/gateway/compose"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/ingress"
)

// Verdict is what a Judge has found.
type Verdict struct {
	// Problems are sorted. Each that is not a Warning is a reason to refuse.
	Problems []problem.Problem
	// Unchecked says what could not be checked, a sentence each.
	Unchecked []string
	// Built is what would be served with the change. Only Review sets it.
	Built *compose.Result
}

func (v *Verdict) note(unchecked string) {
	if !slices.Contains(v.Unchecked, unchecked) {
		v.Unchecked = append(v.Unchecked, unchecked)
	}
}

// classify sorts problems in place, and makes warnings of those that are no reason to refuse.
func classify(problems []problem.Problem) []problem.Problem {
	kinds := Kinds()
	for i := range problems {
		p := &problems[i]
		switch {
		case p.Reason == problem.ConfigRejected: // also where the host is served without the setting
			p.Warning = false
		case waitsForAnother(*p), !slices.Contains(kinds, p.Object.Kind) && p.Reason != problem.UnreadableInput:
			p.Warning = true
		}
	}
	slices.SortFunc(problems, problem.Compare)
	return problems
}

// waitsForAnother reports whether a problem ends when another object is created. Helm, cert-manager and kubectl do that in any order.
func waitsForAnother(p problem.Problem) bool {
	switch p.Reason {
	case problem.BackendNotFound, problem.PortNotFound, problem.SecretNotFound, problem.ClassNotFound, problem.CanaryUnmatched,
		problem.UnresolvedExternalName, problem.GeoIPUnavailable, problem.PolicyNotFound, problem.PolicyNotShared, problem.PolicyNotReady,
		problem.PluginNotFound, problem.MappingNotConfirmed, "RefNotPermitted",
		"NoValidCACertificate": // it follows from the problems of the single references
		return true
	default:
		return !p.Missing.IsZero()
	}
}

// touched returns the problems of the subject, and those of its namespace that the other result lacks. A cluster may have thousands more.
func touched(r, other *compose.Result, subject problem.Object) []problem.Problem {
	var found []problem.Problem
	rest := other.Problems
	for i := range r.Problems {
		p := &r.Problems[i]
		if p.Object.Namespace != subject.Namespace {
			continue
		}
		at := 0
		inBoth := len(rest) > 0 && rest[0] == *p
		if !inBoth {
			at, inBoth = slices.BinarySearchFunc(rest, *p, problem.Compare)
		}
		if rest = rest[at:]; inBoth {
			rest = rest[1:]
		}
		if !inBoth || isAbout(*p, subject) {
			found = append(found, *p)
		}
	}
	return found
}

// isAbout is for problems of the subject's namespace.
func isAbout(p problem.Problem, subject problem.Object) bool {
	return p.Object.Kind == subject.Kind && p.Object.Name == subject.Name
}

// compare returns the problems of the subject, and the new ones of others. Only new ones of the subject stay reasons to refuse.
func compare(before, after []problem.Problem, subject problem.Object) []problem.Problem {
	// A path that is inserted moves the fields of the others, and an edit that does not fix a value changes the message. So a problem
	// is an old one if either is the same. Each old one excuses one new one.
	known := make([]bool, len(after))
	excused := make([]bool, len(before))
	for _, detail := range []func(problem.Problem) problem.Problem{
		func(p problem.Problem) problem.Problem { return p },
		func(p problem.Problem) problem.Problem { p.Field = ""; return p },
		func(p problem.Problem) problem.Problem {
			return problem.Problem{Object: p.Object, Field: p.Field, Reason: p.Reason, Warning: p.Warning}
		},
	} {
		identity := func(p problem.Problem) problem.Problem {
			p.Object.UID = ""
			return detail(p)
		}
		unused := map[problem.Problem][]int{}
		for i, p := range before {
			if !excused[i] {
				unused[identity(p)] = append(unused[identity(p)], i)
			}
		}
		for i, p := range after {
			if id := identity(p); !known[i] && len(unused[id]) > 0 {
				known[i], excused[unused[id][0]], unused[id] = true, true, unused[id][1:]
			}
		}
	}
	var found []problem.Problem
	for i, p := range after {
		if isAbout(p, subject) || !known[i] {
			p.Warning = p.Warning || known[i] || !isAbout(p, subject)
			found = append(found, p)
		}
	}
	return found
}

// plainPath is what ingress-nginx admits with strict-validate-path-type.
var plainPath = regexp.MustCompile(`^/[[:alnum:]._/-]*$`)

// pathTypeProblems is the only rule that compose does not have: such paths are served, but are mostly regular expressions by mistake.
func (j *Judge) pathTypeProblems(r *compose.Result, o snapshot.Object) []problem.Problem {
	in, isIngress := o.(*snapshot.Ingress)
	if !isIngress || !j.config.StrictPathTypes {
		return nil
	}
	if _, ours := slices.BinarySearchFunc(r.Served[ingress.Kind], in.Key, snapshot.Key.Compare); !ours {
		return nil
	}
	var problems []problem.Problem
	for i, rule := range in.Spec.Rules {
		if rule.HTTP == nil {
			continue
		}
		for k, p := range rule.HTTP.Paths {
			if p.Path == "" || p.PathType == nil || *p.PathType == "ImplementationSpecific" || plainPath.MatchString(p.Path) {
				continue
			}
			problems = append(problems, problem.Problem{
				Object: problem.ObjectOf(ingress.Kind, &in.Meta), Field: fmt.Sprintf("spec.rules[%d].http.paths[%d].path", i, k), Reason: problem.InvalidPath,
				Message: fmt.Sprintf("path %s cannot be used with pathType %s, which admits only letters, digits and \"/._-\" (strict-validate-path-type); "+
					"write pathType: ImplementationSpecific", problem.Quote(p.Path), *p.PathType),
			})
		}
	}
	return problems
}
