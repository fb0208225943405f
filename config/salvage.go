package config

import (
	"slices"
	"strings"
)

// Salvage reads what it can from a file that may have mistakes, without validating it. keys lists the keys that the file sets, under their
// current names, and invalid those whose lines cannot be used. It fails only if the file as a whole cannot be read.
func Salvage(file string) (c Config, keys, invalid []string, err error) {
	l := &loader{file: file, lines: map[string]int{}}
	text, err := l.read()
	if err != nil {
		return c, nil, nil, err
	}
	errs := l.checkFile(text)
	if l.isUnreadable(errs) {
		return c, nil, nil, joinFieldErrors(errs)
	}
	c = Default()
	for _, mistake := range append(errs, l.merge(text, &c)...) {
		if mistake.Key != "" && !slices.Contains(invalid, mistake.Key) {
			invalid = append(invalid, mistake.Key)
		}
	}
	l.moveRenamed(&c)
	keys = slices.DeleteFunc(keyNames(), func(key string) bool {
		return l.lines[strings.ToLower(key)] == 0 && l.lines[strings.ToLower(FormerName(key))] == 0
	})
	for _, key := range keys {
		c.MarkExplicit(key)
	}
	return c, keys, invalid, nil
}
