package config

import (
	"reflect"
	"strings"
)

// renamed lists the keys that have a new name. The former one still works. Files that headgate writes use it, because
// release 0.2 must be able to read them after a rollback.
func renamed() []struct{ former, key string } {
	return []struct{ former, key string }{{"gossip.cluster", "gossip.group"}, {"gossip.peers", "gossip.members"}}
}

// FormerName is the name of a key in files that headgate writes, and in answers that scripts read.
func FormerName(key string) string {
	for _, r := range renamed() {
		if r.key == key {
			return r.former
		}
	}
	return key
}

// moveRenamed moves the values of former keys to their new names.
func (l *loading) moveRenamed(c *Config) (errs []*FieldError) {
	for _, r := range renamed() {
		switch {
		case !l.given(r.former):
		case !l.given(r.key):
			field(c, r.key).Set(field(c, r.former))
		case !reflect.DeepEqual(c.Value(r.key), c.Value(r.former)):
			errs = append(errs, &FieldError{Place: l.place(r.former), Key: r.former,
				Message: "this is the former name of " + r.key + ", which has another value (" + l.place(r.key) + "): keep one"})
		}
		field(c, r.former).SetZero()
	}
	return errs
}

// asWritten returns a key under the name that the administrator used for it.
func (l *loading) asWritten(key string) string {
	for _, r := range renamed() {
		if index, ok := strings.CutPrefix(key, r.key); ok && l.given(r.former) {
			return r.former + index
		}
	}
	return key
}
