package annotations

import (
	"cmp"
	"reflect"
)

// Family makes annotations of a filter, which are parsed into a value of its own type. That value begins as usual, and only a valid
// annotation changes it. Scope may be left out for Paths.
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

// ask turns a question about the value of a family into one about Values. nil stays nil.
func ask[S, A any](question func(*S) A, current func(*Values) *S) func(*Values) A {
	if question == nil {
		return nil
	}
	return func(v *Values) A { return question(current(v)) }
}

// Lookup returns the value of a Family, and whether one of its annotations is set.
func Lookup[S any](v *Values) (value S, set bool) {
	value, set = v.Families[reflect.TypeFor[S]()].(S)
	return value, set
}

// Get is Lookup for a Family whose zero value asks for nothing.
func Get[S any](v *Values) S {
	value, _ := Lookup[S](v)
	return value
}

// Put replaces the value of a Family.
func Put[S any](v *Values, value S) {
	if v.Families == nil {
		v.Families = map[reflect.Type]any{}
	}
	v.Families[reflect.TypeFor[S]()] = value
}
