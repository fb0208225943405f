package config

import (
	"errors"
	"slices"
	"strings"
	"unicode"
)

// FieldError is one thing that is wrong with the configuration.
type FieldError struct {
	Place   string // "/etc/headgate/headgate.yaml:12", "HEADGATE_PROXY_MODE", "--set"; "" when nobody wrote it
	Key     string // "proxy.mode", "trustedProxies[1]", or "" for the file as a whole
	Message string // what is wrong and what to write instead
}

// Error implements error.
func (e *FieldError) Error() string {
	parts := []string{e.Place, e.Key, e.Message}
	if e.Place == e.Key || e.Place == flagOf(e.Key) {
		parts = []string{e.Place, e.Message}
	}
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), ": ")
}

// flagOf is the flag that has the name of the key: "stateDir" is --state-dir.
func flagOf(key string) string {
	var b strings.Builder
	b.WriteString("--")
	for _, r := range key {
		if unicode.IsUpper(r) {
			b.WriteByte('-')
		}
		b.WriteRune(unicode.ToLower(r))
	}
	return b.String()
}

func join(errs []*FieldError) error {
	all := make([]error, len(errs))
	for i, e := range errs {
		all[i] = e
	}
	return errors.Join(all...)
}

func contains(list []string, s string) bool { return slices.Contains(list, s) }

// Explain returns the text of an error of Load for the status and the log. It leaves out the message about a key whose value may be
// a secret, because messages quote values. It returns "" for nil.
func Explain(err error) string {
	if err == nil {
		return ""
	}
	var joined interface {
		error
		Unwrap() []error
	}
	if errors.As(err, &joined) {
		var lines []string
		for _, one := range joined.Unwrap() {
			lines = append(lines, Explain(one))
		}
		return strings.Join(lines, "\n")
	}
	if e, is := errors.AsType[*FieldError](err); is {
		key, _, _ := strings.Cut(e.Key, "[")
		if keyNamed(key).Name != "" && !Harmless(key) {
			return (&FieldError{Place: e.Place, Key: e.Key, Message: "the value is invalid"}).Error()
		}
	}
	return err.Error()
}
