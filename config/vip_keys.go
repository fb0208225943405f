package config

import (
	"reflect"
	"strings"
)

// WithVIPKeysOf returns c with the values that trusted has for the keys of the VIP process, and the keys that this has changed.
func (c Config) WithVIPKeysOf(trusted Config) (result Config, changed []string) {
	return c.withKeysOf(trusted, func(k Key) bool { return k.Change == ByVIPRestart })
}

// WithoutHooks returns c without the programs that the VIP process would run, such as vip.notify, and the keys that named one.
func (c Config) WithoutHooks() (result Config, changed []string) {
	return c.withKeysOf(Default(), func(k Key) bool { return k.Change == ByVIPRestart && strings.Contains(k.Values, "program") })
}

func (c Config) withKeysOf(other Config, chosen func(Key) bool) (result Config, changed []string) {
	for _, k := range declared() {
		own := field(&c, k.Name)
		theirs := field(&other, k.Name)
		bothEmpty := own.Kind() == reflect.Slice && own.Len()+theirs.Len() == 0
		if chosen(k) && !bothEmpty && !reflect.DeepEqual(own.Interface(), theirs.Interface()) {
			changed = append(changed, k.Name)
			own.Set(theirs)
		}
	}
	return c, changed
}
