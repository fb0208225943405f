package config

import (
	"fmt"
	"reflect"

	"headgate/gateway/redact"
)

// Harmless reports whether no value of a key can hold a secret.
func Harmless(key string) bool {
	v := reflect.ValueOf(Default().Value(key))
	return v.Kind() == reflect.Bool || v.CanInt() || v.CanUint() || v.CanFloat() || keyNamed(key).show == "plain"
}

// Shown is Value for people, with what may be a secret hidden.
func (c Config) Shown(key string, hide redact.Hider) any {
	value := c.Value(key)
	if Harmless(key) {
		return value
	}
	show := hide
	switch keyNamed(key).show {
	case "url":
		show = hide.URL
	case "header":
		show = hide.Header
	}
	list := reflect.ValueOf(value)
	if list.Kind() != reflect.Slice {
		return show(fmt.Sprint(value))
	}
	shown := make([]string, list.Len())
	for i := range shown {
		if shown[i] = fmt.Sprint(list.Index(i).Interface()); key != "vip.notify" && key != "vip.hook" || i > 0 { // the program is harmless
			shown[i] = show(shown[i])
		}
	}
	return shown
}
