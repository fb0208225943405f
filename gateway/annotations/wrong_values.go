package annotations

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"headgate/gateway/problem"
)

// rangeError is a value outside of its range.
type rangeError struct {
	value     string
	what      string // such as "a size"
	low, high string // as they are written
	above     bool
}

// Error implements error.
func (e rangeError) Error() string {
	return fmt.Sprintf("%s is out of range; write %s from %s to %s", problem.Quote(e.value), e.what, e.low, e.high)
}

// Trim removes the space around a value, as a Reader does before it parses. As in ingress-nginx, a boolean keeps it and so is wrong.
func (a Of[S]) Trim(value string) string {
	if a.Values == BooleanValues {
		return value
	}
	return strings.TrimSpace(value)
}

// wrongValue decides what becomes of a value that does not parse, and sets its replacement if that is not the default.
func (r *Reader) wrongValue(a Annotation, err error, in map[string]string, into *Values) Fault {
	full := r.prefix + a.Name
	var outside rangeError
	if a.Capped && errors.As(err, &outside) && outside.above && a.Parse(outside.high, into) == nil {
		return Fault{Name: full, Kind: Defaulted, Message: fmt.Sprintf("annotation %s: %v; until then %s is used", full, err, outside.high)}
	}
	empty := a.Scope != Service && strings.TrimSpace(in[full]) == "" // templates leave these behind
	unused := strings.HasPrefix(a.Name, "proxy-ssl-") && in[r.prefix+"proxy-ssl-secret"] == ""
	f := a.invalid(full, err)
	if !a.Guards && (a.Lenient || empty || unused) {
		f.Kind = Defaulted
		f.Message += "; until then the default is used: " + a.Default
	}
	return f
}

func (a Of[S]) invalid(full string, err error) Fault {
	return Fault{Name: full, Kind: Invalid, Closes: a.Guards, Message: "annotation " + full + ": " + withExample(err.Error(), a.Example)}
}

// genericAmount matches the example with which the parsers of sizes and times end their advice. It may be out of range for an annotation.
var genericAmount = regexp.MustCompile(` such as "\d+[a-z]+"$`)

// withExample returns the advice of a parser with exactly one example: its own, or else that of the annotation.
func withExample(advice, example string) string {
	advice = genericAmount.ReplaceAllString(advice, "")
	if strings.Contains(advice, " such as ") {
		return advice
	}
	return fmt.Sprintf("%s; for example %q", advice, example)
}
