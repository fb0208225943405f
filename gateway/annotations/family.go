package annotations

import (
	"cmp"
	"reflect"
)

// Family adapts the annotations of a filter, such as CORS, so that a Reader can parse them. The members are parsed into the
// filter's own settings type S, and the result is stored in Values.Families. The settings start as a copy of defaults, and only
// a valid annotation changes them. A member's Scope defaults to Paths.
func Family[S any](usual S, members []Of[S]) []Annotation {
	current := func(v *Values) *S {
		if s, set := Lookup[S](v); set {
			return &s
		}
		return new(usual)
	}
	list := make([]Annotation, len(members))
	for i, m := range members {
		list[i] = Annotation{
			Name: m.Name, Doc: m.Doc, Values: m.Values, Default: m.Default, Example: m.Example, Risk: m.Risk, Scope: cmp.Or(m.Scope, Paths),
			Needs: m.Needs, AsksAlone: m.AsksAlone, Lenient: m.Lenient, Capped: m.Capped,
			Clash: ask(m.Clash, current), Idle: ask(m.Idle, current), Incomplete: ask(m.Incomplete, current), Skipped: ask(m.Skipped, current),
			Parse: func(text string, into *Values) error {
				s := current(into)
				err := m.Parse(text, s)
				if err == nil {
					Put(into, *s)
				}
				return err
			},
		}
	}
	return list
}

// ask converts a callback on a filter's settings into a callback on Values. A nil callback stays nil.
func ask[S, A any](question func(*S) A, current func(*Values) *S) func(*Values) A {
	if question == nil {
		return nil
	}
	return func(v *Values) A { return question(current(v)) }
}

// Lookup returns the settings of type S, and whether any annotation of their Family is set.
func Lookup[S any](v *Values) (value S, set bool) {
	value, set = v.Families[reflect.TypeFor[S]()].(S)
	return value, set
}

// Get returns the settings of type S, or their zero value if no annotation of their Family is set.
func Get[S any](v *Values) S {
	value, _ := Lookup[S](v)
	return value
}

// Put replaces the settings of type S.
func Put[S any](v *Values, value S) {
	if v.Families == nil {
		v.Families = map[reflect.Type]any{}
	}
	v.Families[reflect.TypeFor[S]()] = value
}
