// Package ingress is the source that turns Ingresses into claims, with the annotations and the behaviour of ingress-nginx. It decides
// which Ingresses are ours. It looks at one Ingress at a time: conflicts, Services and Secrets are left to gateway/compose. It does
// no I/O.
package ingress

import (
	"slices"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/filter/all"
	"headgate/gateway/foreign"
	"headgate/gateway/snapshot"
	"headgate/gateway/snippet"
)

// Kind is the kind of the objects of this source.
const Kind = "Ingress"

// Source implements claim.Source. Its fields come from the administrator's configuration.
type Source struct {
	// IngressClass is the value of the annotation kubernetes.io/ingress.class that means us.
	// The zero value matches no annotation.
	IngressClass string `json:"IngressClass"`
	// ControllerNames are the values of an IngressClass's spec.controller that mean us. The zero value
	// matches none.
	ControllerNames []string `json:"ControllerNames"`
	// Classes are served by their names.
	Classes []Class `json:"IngressClasses,omitempty"`
	// TakeOver also serves what belongs to ingress-nginx: controller "k8s.io/ingress-nginx" and the
	// annotation value "nginx".
	TakeOver bool `json:"TakeOver"`
	// WatchWithoutClass also serves Ingresses that name no class at all.
	WatchWithoutClass bool `json:"WatchWithoutClass"`
	// AnnotationPrefix stands before "/" in the names of our annotations; "" means
	// annotations.DefaultPrefix.
	AnnotationPrefix string `json:"AnnotationPrefix"`
	// SSLRedirect is the default of the annotation ssl-redirect.
	SSLRedirect bool `json:"SSLRedirect"`
	// GlobalAuth holds the defaults of auth-url and its companions, by their names; empty means none.
	GlobalAuth map[string]string `json:"GlobalAuth"`
	// AnnotationDefaults apply where an Ingress says nothing.
	AnnotationDefaults annotations.Defaults `json:"AnnotationDefaults,omitzero"`
	// NoAuthLocations are the beginnings of paths, as rules write them, that need no authentication.
	NoAuthLocations []string `json:"NoAuthLocations"`
	// LimitRateStatus and LimitInFlightStatus answer requests over a limit; 0 means 503.
	LimitRateStatus     int `json:"LimitRateStatus"`
	LimitInFlightStatus int `json:"LimitInFlightStatus"`
	// LimitForGroup has the hosts of the group count limit-rps and limit-rpm together.
	LimitForGroup bool `json:"LimitForGroup,omitzero"`
	// FirewallBlocks is set for a class whose own ConfigMap has "SecRuleEngine On".
	FirewallBlocks bool `json:"FirewallBlocks,omitzero"`
	// IgnoreSnippets turns the translation of snippet annotations off. Typed annotations can then set only TypedResponseHeaders.
	IgnoreSnippets       bool     `json:"IgnoreSnippets"`
	TypedResponseHeaders []string `json:"TypedResponseHeaders"`
	// IgnoreForeign serves paths although other products restrict access to them.
	IgnoreForeign bool       `json:"IgnoreForeign,omitempty"`
	ACME          claim.ACME `json:"IngressACME,omitzero"` // headgate diff sends it beside that of compose.Options
	// Mappings attach policies to Ingresses that do not name them.
	Mappings foreign.Mappings `json:"IngressMappings,omitzero"`
	// GlobalSnippets apply to every Ingress.
	GlobalSnippets snippet.Global `json:"GlobalSnippets"`
}

// Kind implements claim.Source.
func (Source) Kind() string { return Kind }

// NewReader implements claim.Source.
func (s Source) NewReader() claim.Reader {
	r := s.newReader()
	r.listClasses()
	return r
}

func (s Source) newReader() *reader {
	known := all.NewReader(s.AnnotationPrefix)
	options := filter.IngressOptions{
		NoAuthLocations: s.NoAuthLocations, LimitRateStatus: s.LimitRateStatus, LimitInFlightStatus: s.LimitInFlightStatus, LimitForGroup: s.LimitForGroup,
		FirewallBlocks: s.FirewallBlocks,
	}
	if values, errs := known.Parse(s.GlobalAuth); len(errs) > 0 {
		options.GlobalAuth = &annotations.Values{} // closes the paths; the configuration has checked it before
	} else if len(s.GlobalAuth) > 0 {
		options.GlobalAuth = values
	}
	return &reader{
		snippets:    snippet.NewTranslator(s.GlobalSnippets),
		options:     options,
		foreign:     foreign.NewReader(s.AnnotationPrefix),
		Source:      s,
		annotations: known.WithDefaults(s.AnnotationDefaults),
		last:        &snapshot.Snapshot{},
		classless:   classless{keys: map[snapshot.Key]struct{}{}},

		foreignObjects: foreign.NewObjects(&snapshot.Snapshot{}),
	}
}

// reader implements claim.Reader.
type reader struct {
	Source
	annotations *annotations.Reader
	snippets    *snippet.Translator
	foreign     *foreign.Reader
	last        *snapshot.Snapshot
	classes     classes
	options     filter.IngressOptions
	classless   classless
	listed      []*listedClass

	foreignObjects *foreign.Objects
}

func (r *reader) Read(s *snapshot.Snapshot, change func(claim.Key, *claim.Claim)) bool {
	last := r.last
	r.last = s
	newClasses := !slices.Equal(last.IngressClasses, s.IngressClasses)
	if newClasses {
		before := r.classOfClassless()
		r.classes = r.readClasses(s.IngressClasses)
		if r.classOfClassless() != before {
			r.rereadClassless(s, change)
		}
	}
	r.rereadForeign(s, change)
	keyOf := func(in *snapshot.Ingress) snapshot.Key { return in.Key }
	snapshot.EachChange(last.Ingresses, s.Ingresses, keyOf, func(key snapshot.Key, _, next *snapshot.Ingress) {
		if next == nil {
			change(claim.Key{Kind: Kind, Key: key}, nil)
		} else {
			change(claim.Key{Kind: Kind, Key: key}, r.parseWithDraft(next))
		}
	})
	return newClasses || !last.Classless.Equal(s.Classless)
}

func (r *reader) Keep(versions []*claim.Claim, into *snapshot.Kept) {
	for _, c := range versions {
		into.Ingresses = append(into.Ingresses, ingressOf(c))
	}
	into.Classless = r.classless.sorted()
}

func (r *reader) Restore(kept snapshot.Kept) []*claim.Claim {
	for _, key := range kept.Classless {
		r.classless.add(key)
	}
	var versions []*claim.Claim
	for _, src := range kept.Ingresses {
		versions = append(versions, r.parse(src))
	}
	return versions
}
