package luastate

import "encoding/json"

// fields is a JSON object whose values have not been decoded yet.
type fields map[string]json.RawMessage

// read decodes one field. It returns the zero value if the field is missing or has another type.
func read[T any](f fields, name string) T {
	var value T
	if text, there := f[name]; there && json.Unmarshal(text, &value) == nil {
		return value
	}
	var none T
	return none
}

// readOr is like read, but returns fallback if the field is missing.
func or[T any](f fields, name string, unset T) T {
	if _, there := f[name]; there {
		return read[T](f, name)
	}
	return unset
}

// elementAt returns list[i], or the zero value if i is out of range.
func at[T any](list []T, i int) T {
	if i >= 0 && i < len(list) {
		return list[i]
	}
	var none T
	return none
}
