package needs

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
)

const childVariable = "HEADGATE_TEST_SELECTION"

func TestMain(m *testing.M) {
	if os.Getenv(childVariable) != "" && AnyTestSelected() {
		fmt.Println("selected")
		return
	}
	m.Run()
}

func TestAnyTestSelected(t *testing.T) {
	for arguments, want := range map[string]bool{
		"":                                true,
		"-flag-of-another-program":        true,
		"-test.run=AnyTest":               true,
		"-test.run=AnyTest/subtest":       true,
		"-test.run=/subtest":              true,
		"-test.run=Nothing/x|AnyTest/y":   true,
		"-test.run=(Nothing/x|AnyTest)/y": true,
		"-test.run=[/(A]nyTest/y":         true,
		`-test.run=\(?AnyTest/y`:          true,
		"-test.run=Nothing -test.bench=.": true,
		"-test.run=Nothing":               false,
		"-test.run=Nothing/AnyTest":       false,
		"-test.run=Nothing/(x|AnyTest)":   false,
		"-test.list=.":                    false,
	} {
		cmd := exec.CommandContext(t.Context(), os.Args[0], strings.Fields(arguments)...)
		cmd.Env = append(os.Environ(), childVariable+"=1")
		out, err := cmd.CombinedOutput()
		if got := strings.HasPrefix(string(out), "selected\n"); got != want || err != nil {
			t.Errorf("%q: got %t, want %t: %v\n%s", arguments, got, want, err, out)
		}
	}
}
