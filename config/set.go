package config

import (
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
)

// notAKey is the tag of the fields of Config that nobody can write.
const notAKey = "-"

// Set gives a key of Keys a value that is written as in the file: the entries of a list, or else one text. Check looks at its range.
func (c *Config) Set(key string, texts ...string) error { return setValue(field(c, key), texts) }

func setValue(to reflect.Value, texts []string) error {
	if to.Kind() != reflect.Slice {
		return setScalar(to, strings.Join(texts, " "))
	}
	list := reflect.MakeSlice(to.Type(), len(texts), len(texts))
	for i, text := range texts {
		if err := setScalar(list.Index(i), text); err != nil {
			return err
		}
	}
	to.Set(list)
	return nil
}

func setScalar(to reflect.Value, text string) error {
	value, err := parseScalar(text, to.Type())
	if err == nil {
		to.Set(reflect.ValueOf(value).Convert(to.Type()))
	}
	return err
}

// Text gives the value of a key for people.
func (c Config) Text(key string) string { return fmt.Sprint(c.Value(key)) }

// Chosen reports whether the administrator has set a key, so that no ConfigMap may change it.
func (c Config) Chosen(key string) bool {
	return slices.Contains(c.Written, key) || c.Text(key) != Default().Text(key)
}

// written lists the keys that are given.
func (l *loading) written() []string {
	return slices.DeleteFunc(keyNames(), func(key string) bool { return !l.given(key) })
}

// given reports whether the file, a variable or a flag sets a key.
func (l *loading) given(key string) bool {
	_, variable := os.LookupEnv(EnvName(key))
	return variable || l.lines[strings.ToLower(key)] > 0 || slices.ContainsFunc(l.overrides, func(o Override) bool { return o.Key == key })
}
