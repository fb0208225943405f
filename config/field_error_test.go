package config

import (
	"errors"
	"fmt"
	"testing"
)

// Explain formats a configuration error for the status and the log. Error messages quote the invalid value, and the arguments of the
// program in vip.notify may be secrets. So Explain must replace that key's message, and leave the other messages as they are.
func TestExplainQuotesNoValueThatMayBeASecret(t *testing.T) {
	err := fmt.Errorf("configuration:\n%w", errors.Join(
		&FieldError{Place: "f:1", Key: "vip.notify[1]", Message: `"--token=sesame" is wrong`},
		&FieldError{Place: "f:2", Key: "maxBodySize", Message: `"plenty" is not a size`},
		&FieldError{Place: "f:3", Key: "acessLog", Message: "unknown key"},
	))
	const want = "f:1: vip.notify[1]: the value is invalid\nf:2: maxBodySize: \"plenty\" is not a size\nf:3: acessLog: unknown key"
	if got := Explain(err); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}
