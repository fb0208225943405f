package report

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"headgate/internal/units"
)

// Cause is one finding of the migration report, together with all routes that it affects.
type Cause struct {
	Finding
	Routes []Route
}

// Causes groups identical findings across routes. It sorts the groups by severity and then by number of routes, highest first.
func Causes(routes []Route) []Cause {
	type key struct {
		level                     Level
		subject, message, causeID string
	}
	var causes []Cause
	index := map[key]int{}
	for _, r := range routes {
		for _, f := range r.Findings {
			k := key{f.Level, f.Subject, f.Message, f.Cause}
			if _, known := index[k]; !known {
				index[k] = len(causes)
				causes = append(causes, Cause{Finding: Finding{Level: f.Level, Subject: f.Subject, Message: f.Message, Cause: f.Cause}})
			}
			causes[index[k]].addRoute(r, f.Lines)
		}
	}
	slices.SortStableFunc(causes, func(a, b Cause) int {
		return cmp.Or(WorseFirst(a.Level, b.Level), cmp.Compare(len(b.Routes), len(a.Routes)))
	})
	return causes
}

func (c *Cause) addRoute(r Route, commands []string) {
	c.Routes = append(c.Routes, r)
	for _, command := range commands {
		if !slices.Contains(c.Lines, command) {
			c.Lines = append(c.Lines, command)
		}
	}
}

func (c Cause) summaryLine() string {
	count := units.FormatCount(len(c.Routes), "route")
	if hint := c.acceptHint(); hint != "" {
		return count + "; " + hint
	}
	return count
}

func (f Finding) acceptHint() string {
	switch {
	case f.Cause == "" || f.Level == Alike:
		return ""
	case f.Level == Closed:
		return "if this setting does not restrict access, serve the route without it: --accept " + f.Cause
	}
	return "if this is harmless: --accept " + f.Cause
}

// Accepted holds the IDs of the causes that the user has declared harmless.
type Accepted struct {
	// matched has an entry for each accepted ID. The entry becomes true when a finding with that ID is seen.
	matched map[string]bool
}

// Accept builds the set from the values of --accept.
func Accept(ids []string) Accepted {
	a := Accepted{matched: map[string]bool{}}
	for _, id := range ids {
		a.matched[strings.ToLower(id)] = false
	}
	return a
}

// Has reports whether a cause is accepted, and records that its ID has matched a finding.
func (a Accepted) Has(id string) bool {
	_, accepted := a.matched[id]
	if accepted {
		a.matched[id] = true
	}
	return accepted
}

// AcceptedMessage returns the message to show for an accepted finding.
func AcceptedMessage(id, message string) string { return message + " (accepted as " + id + ")" }

// Apply assigns an ID to each finding of the level Different. If the user has accepted that ID, it downgrades the finding to a note, in
// place.
//
// Findings of other levels stay unchanged. Accepting a Closed finding changes the generated route, so the converter that generates the
// route handles it. A NotServed finding can be accepted only if it is about unexamined input.
func (a Accepted) Apply(findings []Finding) {
	for i := range findings {
		f := &findings[i]
		if acceptable := f.Level == Different || f.Level == NotServed && f.Unexamined; !acceptable {
			continue
		}
		f.Cause = cmp.Or(f.Cause, CauseID(f.Subject, f.Message))
		if a.Has(f.Cause) {
			f.Level = Alike
			f.Message = AcceptedMessage(f.Cause, f.Message)
		}
	}
}

func (a Accepted) ApplyToRoutes(routes []Route) {
	for i := range routes {
		a.Apply(routes[i].Findings)
		routes[i].AddFindings() // with no arguments, this only recomputes the verdict
	}
}

// Unmatched returns a note for each accepted ID that matched no finding. Call it after all findings have been processed.
func (a Accepted) Unmatched() (notes []Finding) {
	for _, id := range slices.Sorted(maps.Keys(a.matched)) {
		if !a.matched[id] {
			notes = append(notes, Finding{Level: Alike, Subject: "--accept " + id,
				Message: "no finding has this ID, so the flag has no effect and opens no route; " +
					"an ID changes with the input and between releases, so review the remaining findings and use their IDs"})
		}
	}
	return notes
}
