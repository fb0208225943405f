package filter

import (
	"reflect"
	"strings"
)

// Origins lists the policies that a filter comes from, outermost first. It is empty for a filter of annotations or of Gateway API.
func Origins(f any) []Origin { return appendOrigins(nil, reflect.ValueOf(f)) }

func appendOrigins(found []Origin, v reflect.Value) []Origin {
	switch kind := v.Kind(); {
	case kind == reflect.Pointer:
		return appendOrigins(found, v.Elem())
	case kind == reflect.Slice && v.Type().Elem().Kind() != reflect.Uint8:
		for i := range v.Len() {
			found = appendOrigins(found, v.Index(i))
		}
	case kind == reflect.Struct:
		if o, embeds := v.Interface().(interface{ origin() Origin }); embeds {
			if n := len(found); o.origin().Policy != "" && (n == 0 || found[n-1].Policy != o.origin().Policy) {
				return append(found, o.origin())
			}
			return found
		}
		for _, f := range Fields(v.Type()) {
			found = appendOrigins(found, v.FieldByIndex(f.index))
		}
	}
	return found
}

func (o Origin) origin() Origin { return o }

// Exceptions describes Except, such as "/healthz; GET,HEAD shop.example.com/docs".
func (o Origin) Exceptions() string {
	all := make([]string, len(o.Except))
	for i, e := range o.Except {
		all[i] = strings.TrimSpace(strings.Join(e.Methods, ",") + " " + e.Host + e.Path)
	}
	return strings.Join(all, "; ")
}
