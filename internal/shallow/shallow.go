// Package shallow copies a struct that the caller knows only by an interface.
package shallow

import "reflect"

// Copy returns a pointer to a copy of what pointer points to. The copy shares its maps, slices and pointers with the original.
func Copy[T any](pointer T) T {
	original := reflect.ValueOf(pointer).Elem()
	copied := reflect.New(original.Type())
	copied.Elem().Set(original)
	return copied.Interface().(T)
}
