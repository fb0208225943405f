package config

import (
	"reflect"
	"strings"
)

type keyRename struct{ former, current string }

// renamedKeys lists the configuration keys that have been renamed. The former names still work.
func renamedKeys() []keyRename {
	return []keyRename{
		{former: "gossip.cluster", current: "gossip.group"},
		{former: "gossip.peers", current: "gossip.members"},
	}
}

// FormerName returns the old name of a renamed key, and any other key unchanged.
func FormerName(key string) string {
	for _, r := range renamedKeys() {
		if r.current == key {
			return r.former
		}
	}
	return key
}

func (l *loader) moveRenamed(c *Config) (errs []*FieldError) {
	for _, r := range renamedKeys() {
		switch {
		case !l.isSet(r.former):
		case !l.isSet(r.current):
			fieldByKey(c, r.current).Set(fieldByKey(c, r.former))
		case !reflect.DeepEqual(c.Value(r.current), c.Value(r.former)):
			errs = append(errs, &FieldError{Place: l.originOf(r.former), Key: r.former,
				Message: "this is the former name of " + r.current + ", which has another value (" + l.originOf(r.current) +
					"): keep only one of the two keys"})
		}
		fieldByKey(c, r.former).SetZero()
	}
	return errs
}

// asWritten returns a key under the name that the administrator used for it.
func (l *loader) asWritten(key string) string {
	for _, r := range renamedKeys() {
		if index, ok := strings.CutPrefix(key, r.current); ok && l.isSet(r.former) {
			return r.former + index
		}
	}
	return key
}
