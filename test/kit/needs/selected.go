package needs

import (
	"context"
	"flag"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// AnyTestSelected reports whether the command line selects a test of this package. A TestMain asks before it builds, downloads or
// starts anything, because `go test -run NAME ./...` runs the TestMain of every package. In doubt, the answer is true.
func AnyTestSelected() bool {
	// A test binary that stands in for another program, such as a pod, may have arguments that flag.Parse would reject.
	if !slices.ContainsFunc(os.Args, func(argument string) bool { return strings.HasPrefix(argument, "-test.") }) {
		return true
	}
	if !flag.Parsed() {
		flag.Parse()
	}
	value := func(name string) string { return flag.Lookup("test." + name).Value.String() }
	if value("list") != "" {
		return false // This also ends the recursion in the child process below.
	}
	if value("run") == "" || value("bench") != "" || value("fuzz") != "" {
		return true
	}
	self, err := os.Executable()
	if err != nil {
		return true
	}
	// The package testing reveals the names of the tests only through -test.list.
	names, err := exec.CommandContext(context.Background(), self, "-test.list="+topLevelPattern(value("run"))).Output()
	return err != nil || len(names) > 0
}

// topLevelPattern drops the parts of a -run pattern that select subtests: "A/x|B/y" becomes "(?:A)|(?:B)". As in `go test`, a slash or
// a bar is a separator only outside of brackets and parentheses.
func topLevelPattern(run string) string {
	var alternatives []string
	var current strings.Builder
	var escaped, inClass, inSubtest bool
	depth := 0
	for _, c := range run {
		switch {
		case escaped:
			escaped = false
		case c == '\\':
			escaped = true
		case c == '[' || c == ']':
			inClass = c == '['
		case inClass:
		case c == '(':
			depth++
		case c == ')':
			depth--
		case c == '/' && depth == 0:
			inSubtest = true
		case c == '|' && depth == 0:
			alternatives = append(alternatives, current.String())
			current.Reset()
			inSubtest = false
			continue
		}
		if !inSubtest {
			current.WriteRune(c)
		}
	}
	return "(?:" + strings.Join(append(alternatives, current.String()), ")|(?:") + ")"
}
