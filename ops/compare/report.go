package compare

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Report is the result of a comparison. It holds no value of a query or a cookie, and no body.
type Report struct {
	// Requests is the sum of Alike, Different, Unanswered and Unselected.
	Requests  int `json:"requests"`
	Alike     int `json:"alike"`
	Different int `json:"different"`
	// Unanswered counts the requests that neither gateway answered.
	Unanswered int `json:"unanswered"`
	// Unselected counts the requests that prove nothing about two clusters, because the response did not depend on the selected one.
	Unselected int `json:"unselected,omitempty"`
	// Untested lists the objects that have only such requests.
	Untested []string `json:"untested,omitempty"`
	// Statuses counts the requests that were answered alike, by status. Nothing but 404 proves little.
	Statuses map[int]int `json:"statuses"`
	// Differences has the gravest cause first.
	Differences []Difference `json:"differences"`
	// Noise counts the requests for which something, such as "body", varied among the answers of the old gateway, and was not compared.
	Noise map[string]int `json:"noise"`
	// Ignored counts the requests with a difference that Options.Ignore names.
	Ignored map[string]int `json:"ignored"`
	// Notes say what was left out.
	Notes []string `json:"notes"`
}

// Difference is one cause with all objects that it affects.
type Difference struct {
	Cause Cause `json:"cause"`
	// Subject is the name of a header or cookie, a part of a redirect, or both statuses.
	Subject  string   `json:"subject,omitempty"`
	Requests int      `json:"requests"`
	Objects  []Object `json:"objects"`
}

// Title is the cause with its subject.
func (d Difference) Title() string { return aspect{d.Cause, d.Subject}.String() }

// Object is an Ingress or a route, or a host for which no object is known.
type Object struct {
	Name     string    `json:"name"`
	Requests int       `json:"requests"`
	Examples []Example `json:"examples"`
}

// Example is one request with what each gateway answered.
type Example struct {
	Request string `json:"request"`
	Old     string `json:"old"`
	New     string `json:"new"`
}

// examples is how many an Object keeps.
const examples = 3

// Cause is a kind of difference.
type Cause string

// The causes.
const (
	NoAnswer    Cause = "no-answer"
	Status      Cause = "status"
	Certificate Cause = "certificate"
	Redirect    Cause = "redirect"
	Body        Cause = "body"
	Cookie      Cause = "cookie"
	Header      Cause = "header"
)

// Causes lists them, the gravest first.
func Causes() []Cause { return []Cause{NoAnswer, Status, Certificate, Redirect, Body, Cookie, Header} }

func (a aspect) String() string { return strings.TrimSpace(string(a.cause) + " " + a.subject) }

// Ignore names differences that are accepted.
type Ignore []aspect

// ParseIgnore reads causes, header:NAME and cookie:NAME.
func ParseIgnore(words []string) (Ignore, error) {
	var list Ignore
	for _, word := range words {
		name, subject, named := strings.Cut(word, ":")
		if cause := Cause(name); !slices.Contains(Causes(), cause) || named && (subject == "" || cause != Header && cause != Cookie) {
			return nil, fmt.Errorf("%q is not a cause: write header:NAME, cookie:NAME, or one of %v", word, Causes())
		}
		list = append(list, aspect{Cause(name), subject})
	}
	return list, nil
}

func (list Ignore) has(a aspect) bool {
	return slices.ContainsFunc(list, func(i aspect) bool {
		return i.cause == a.cause && (i.subject == "" || strings.EqualFold(i.subject, a.subject))
	})
}

// summarize groups the verdicts, of which those that are nil were not reached.
func summarize(requests []request, verdicts []*verdict, ignore Ignore) Report {
	r := Report{Statuses: map[int]int{}, Differences: []Difference{}, Noise: map[string]int{}, Ignored: map[string]int{}}
	groups := map[aspect]map[string]Object{}
	for i, v := range verdicts {
		if v == nil {
			continue
		}
		for _, at := range v.noise {
			r.Noise[at.String()]++
		}
		differs := false
		for _, f := range v.findings {
			if ignore.has(f.aspect) {
				r.Ignored[f.String()]++
				continue
			}
			if differs = true; groups[f.aspect] == nil {
				groups[f.aspect] = map[string]Object{}
			}
			addExample(groups[f.aspect], requests[i], f)
		}
		switch r.Requests++; {
		case differs:
			r.Different++
		case v.status == 0:
			r.Unanswered++
		case v.unselected:
			r.Unselected++
		default:
			r.Alike++
			r.Statuses[v.status]++
		}
	}
	for _, at := range slices.SortedFunc(maps.Keys(groups), aspect.compare) {
		d := Difference{Cause: at.cause, Subject: at.subject}
		for _, name := range slices.Sorted(maps.Keys(groups[at])) {
			d.Objects = append(d.Objects, groups[at][name])
			d.Requests += groups[at][name].Requests
		}
		r.Differences = append(r.Differences, d)
	}
	return r
}

func addExample(objects map[string]Object, r request, f finding) {
	name := cmp.Or(r.object, "host "+r.host)
	o := objects[name]
	if o.Name, o.Requests = name, o.Requests+1; len(o.Examples) < examples {
		o.Examples = append(o.Examples, Example{r.String(), f.before, f.after})
	}
	objects[name] = o
}
