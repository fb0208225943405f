package luastate

import "encoding/json"

// fields is a JSON object whose values have not been decoded yet.
type fields map[string]json.RawMessage

// read decodes one field. It returns the zero value if the field is missing or has another type.
func read[T any](f fields, name string) T {
	var value T
	if text, found := f[name]; found && json.Unmarshal(text, &value) == nil {
		return value
	}
	var none T
	return none
}

// readOr is like read, but returns fallback if the field is missing.
func readOr[T any](f fields, name string, fallback T) T {
	if _, found := f[name]; found {
		return read[T](f, name)
	}
	return fallback
}

// elementAt returns list[i], or the zero value if i is out of range.
func elementAt[T any](list []T, i int) T {
	if i >= 0 && i < len(list) {
		return list[i]
	}
	var none T
	return none
}
