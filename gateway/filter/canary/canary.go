// Package canary sends some requests of a route to the backends of other Ingresses. gateway/compose matches those with their main
// paths, and makes the filter.
package canary

import (
	"fmt"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// Kind describes the filter.
func Kind() filter.Kind {
	return filter.Kind{
		Zero: Filter{}, Access: filter.Open, Module: "canary.handler", Skippable: true, Annotations: family(),
		Proofs: []filter.Proof{
			{Names: "canary", Test: "TestCanaries", Difference: "The main Ingress must be in the same namespace."},
			{Names: "*", Test: "TestCanaries"},
		},
	}
}

// Filter lets a sticky session decide first, then the header and the cookie of each canary in order, then the weights. A canary
// without peers is skipped.
type Filter struct {
	// Session is the name of the route's sticky cookie, or "". A value without a mark keeps the client on the route's own backend.
	Session string   `json:"session,omitzero" show:"plain"`
	List    []Canary `json:"list"`
}

// Canary is one alternative to the backend of a route.
type Canary struct {
	Upstream model.UpstreamID `json:"upstream" show:"plain"`
	claim.CanaryRule
	// Session is the name of the upstream's sticky cookie, and Mark its Cookie.Mark. Both are "" if sessions do not stay.
	Session string `json:"session,omitzero" show:"plain"`
	Mark    string `json:"mark,omitzero" show:"plain"`
	// From has the fields of a model.Source.
	From [5]string `json:"source" show:"plain"`
}

// Source is what the canary came from.
func (c Canary) Source() model.Source {
	return model.Source{Kind: c.From[0], Namespace: c.From[1], Name: c.From[2], Service: c.From[3], Port: c.From[4]}
}

func (Filter) Kind() string   { return "canary" }
func (Filter) Optional() bool { return true }

func (f Filter) Describe() filter.Settings {
	s := filter.Settings{}.Add("canaries respect the session cookie", f.Session, "")
	for _, c := range f.List {
		words := []string{string(c.Upstream), fmt.Sprintf("weight %d of %d", c.Weight, c.Total)}
		for _, part := range [][2]string{{"header", c.Header}, {"value", c.Value}, {"pattern", c.Pattern}, {"cookie", c.Cookie}, {"session", c.Session}, {"mark", c.Mark}} {
			if part[1] != "" {
				words = append(words, fmt.Sprintf("%s %q", part[0], part[1]))
			}
		}
		from := c.Source()
		s = s.Add(fmt.Sprintf("canary %s %s/%s", from.Kind, from.Namespace, from.Name), strings.Join(words, ", "), "")
	}
	return s
}
