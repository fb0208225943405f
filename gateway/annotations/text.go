package annotations

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"

	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/redact"
)

// MaxMatchBytes bounds the text of CheckMatchText.
const MaxMatchBytes = 2048

// ParsedBy makes a parse function of a parser, which gets the value without the space around it.
func ParsedBy[S, T any](parse func(string) (T, error), set func(*S, T)) func(string, *S) error {
	return func(value string, into *S) error {
		if value == "" {
			return errors.New("the value is empty; write one, or remove the annotation, and with it any check that it asks for")
		}
		parsed, err := parse(strings.TrimSpace(value))
		if err == nil {
			set(into, parsed)
		}
		return err
	}
}

// CheckMatchText checks a text or pattern that a part of the request is compared with.
func CheckMatchText(value string) error {
	control := func(r rune) bool { return r < ' ' || r == 0x7f }
	if value == "" || len(value) > MaxMatchBytes || !utf8.ValidString(value) || strings.ContainsFunc(value, control) {
		return fmt.Errorf("the value is invalid; write one line of 1 to %d bytes", MaxMatchBytes)
	}
	return nil
}

// CheckedText makes a parse function for a text that is kept as it is, apart from the spaces around it.
func CheckedText[S any](check func(string) error, set func(*S, string)) func(string, *S) error {
	return func(value string, into *S) error {
		value = strings.Trim(value, " \n")
		err := check(value)
		if err == nil {
			set(into, value)
		}
		return err
	}
}

// Template makes a parse function for a template of the given form.
func Template[S any](form *regexp.Regexp, what string, set func(*S, model.Template)) func(string, *S) error {
	return func(value string, into *S) error {
		value = strings.TrimSpace(value)
		if !form.MatchString(value) {
			return fmt.Errorf("%s is not valid; write %s", problem.Quote(redact.URL(value)), what)
		}
		t, err := model.ParseTemplate(value, model.Captures()...)
		if err == nil {
			set(into, t)
		}
		return err
	}
}

// IdleIf makes an idle function from a condition.
func IdleIf[S any](why string, condition func(*S) bool) func(*S) string {
	return func(v *S) string {
		if condition(v) {
			return why
		}
		return ""
	}
}
