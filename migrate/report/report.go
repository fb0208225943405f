// Package report defines the report of `headgate migrate`, which tells the user what was converted and what will differ. The converters
// fill it in, and this package formats it as text or HTML. It does no I/O.
package report

import (
	"cmp"
	"encoding/json"
	"slices"

	"headgate/internal/shell"
)

// Level says how much a finding matters. As the verdict on an object, it is that of its worst finding.
type Level string

// The levels. Alike marks a finding that needs no action. Closed and NotServed also stand for an object that loses only some of
// its paths.
const (
	Alike     Level = "alike"
	Different Level = "different"
	NotServed Level = "notServed"
	Closed    Level = "closed"
)

// WorseFirst orders levels by how much they need a person.
func WorseFirst(a, b Level) int {
	order := []Level{Closed, NotServed, Different, Alike}
	return cmp.Compare(slices.Index(order, a), slices.Index(order, b))
}

// Finding is one thing to know before the move.
type Finding struct {
	Level Level `json:"level"`
	// Subject is the flag or object that it is about, if that is not the object that lists it.
	Subject string `json:"subject,omitempty"`
	Message string `json:"message"`
	// Lines are shell commands that deal with it.
	Lines []string `json:"lines,omitempty"`
	// Cause is the ID with which --accept turns the finding into a note. It is "" if the finding cannot be accepted.
	Cause string `json:"cause,omitempty"`
	// Setting is the configuration key that the finding asks for. Giving that key with --set withdraws the finding.
	Setting string `json:"-"`
}

// Sorted puts the worst findings first, in place.
func Sorted(findings []Finding) []Finding {
	slices.SortStableFunc(findings, func(a, b Finding) int { return WorseFirst(a.Level, b.Level) })
	return findings
}

// Decisions counts the findings that need a person.
func Decisions(findings []Finding) (n int) {
	for _, f := range findings {
		if f.Level != Alike {
			n++
		}
	}
	return n
}

// Route is the verdict on one object that asks for routes.
type Route struct {
	// Kind is "" in a report on Ingresses alone.
	Kind      string    `json:"kind,omitempty"`
	Namespace string    `json:"namespace"`
	Name      string    `json:"name"`
	Origin    string    `json:"origin,omitempty"`
	Hosts     []string  `json:"hosts,omitempty"`
	Verdict   Level     `json:"verdict"`
	Findings  []Finding `json:"findings,omitempty"`
}

// Judge adds the findings that the route does not have yet, and sets the verdict.
func (r *Route) Judge(findings ...Finding) {
	all := Sorted(slices.Concat(r.Findings, findings))
	r.Findings = nil
	r.Verdict = Alike
	for _, f := range all {
		if !slices.ContainsFunc(r.Findings, func(other Finding) bool {
			// In a report on Ingresses alone, a problem may be listed for both the Ingress and an object that it references.
			sharedWithIngress := r.Kind == "" && (other.Subject == "" || f.Subject == "")
			return other.Message == f.Message && (other.Subject == f.Subject || sharedWithIngress)
		}) {
			r.Findings = append(r.Findings, f)
		}
	}
	if len(all) > 0 {
		r.Verdict = all[0].Level
	}
}

// Summarize puts the worst routes first, in place, and counts their verdicts.
func Summarize(routes []Route) (s Summary) {
	slices.SortStableFunc(routes, func(a, b Route) int {
		return cmp.Or(WorseFirst(a.Verdict, b.Verdict), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Kind, b.Kind))
	})
	counts := map[Level]*int{Alike: &s.Alike, Different: &s.Different, NotServed: &s.NotServed, Closed: &s.Closed}
	for _, r := range routes {
		*counts[r.Verdict]++
	}
	return s
}

// Summary counts the verdicts. Others are the objects that are meant for another controller.
type Summary struct {
	Alike     int `json:"alike"`
	Different int `json:"different"`
	NotServed int `json:"notServed"`
	Closed    int `json:"closed,omitempty"`
	Others    int `json:"others"`
}

// Total does not include Others.
func (s Summary) Total() int { return s.Alike + s.Different + s.NotServed + s.Closed }

// Annotation counts the Ingresses that use an annotation.
type Annotation struct {
	Name       string `json:"name"`
	Ingresses  int    `json:"ingresses"`
	Difference string `json:"difference,omitempty"`
}

// Setting is a key of the written headgate.yaml. Value hides what may be a secret.
type Setting struct {
	Key    string `json:"key"`
	Value  string `json:"value"`
	Origin string `json:"origin"`
}

// Step is one step of the plan, or of the way back. Lines are shell commands; words in capitals are for the reader to fill in.
type Step struct {
	Text  string   `json:"text"`
	Lines []string `json:"lines,omitempty"`
}

// Page is a report as people read it.
type Page struct {
	// From names the products, and Installation describes what was found of them. Title is the short form of the latter.
	From, Installation, Title string
	// Noun is what Routes are called, and Counts the line that sums them up.
	Noun, Counts  string
	Summary       Summary
	Findings      []Finding
	Routes        []Route
	Annotations   []Annotation
	Settings      []Setting
	Plan, WayBack []Step
}

// Kubectl writes a command for a shell. namespace may be "".
func Kubectl(namespace string, args ...string) string {
	if namespace != "" {
		args = append([]string{"-n", namespace}, args...)
	}
	line := "kubectl"
	for _, arg := range args {
		line += " " + shell.Word(arg)
	}
	return line
}

// Compact writes JSON on one line.
func Compact(value any) string {
	text, _ := json.Marshal(value) // it holds only texts, numbers, lists and objects
	return string(text)
}
