package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// integrationTests matches the names of tests that `make test` skips and `make test-integration` runs, although they are in a package
// with fast tests. Such a test shares the fixtures of its package, but is too slow for `make test` or needs extra software.
const integrationTests = "_Integration$"

var declaresIntegrationTest = regexp.MustCompile(`(?m)^func Test\w+_Integration\(`)

// testPackages lists the repository's packages that have tests. Each is named by its folder, such as "test/e2e/policy".
type tree struct {
	packages             []string
	withIntegrationTests []string // the subset that has a test whose name ends in _Integration
}

func readTree(ctx context.Context, root string) (tree, error) {
	const format = `{{.ImportPath}} {{join .TestGoFiles " "}} {{join .XTestGoFiles " "}}`
	list := exec.CommandContext(ctx, "go", "list", "-e", "-find", "-f", format, "./...")
	list.Dir = root
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		return tree{}, fmt.Errorf("list the packages: %w", err)
	}
	var t tree
	for line := range strings.Lines(string(out)) {
		fields := strings.Fields(line)
		folder := strings.TrimPrefix(fields[0], "headgate/")
		testFiles := fields[1:]
		if len(testFiles) > 0 {
			t.packages = append(t.packages, folder)
		}
		for _, name := range testFiles {
			source, err := os.ReadFile(filepath.Join(root, folder, name))
			if err != nil {
				return tree{}, err
			}
			if declaresIntegrationTest.Match(source) {
				t.withIntegrationTests = append(t.withIntegrationTests, folder)
				break
			}
		}
	}
	return t, nil
}

// below returns the test packages below a folder, except the listed ones. Each exception is a space-separated list of packages.
func (t tree) below(folder string, exceptions ...string) []string {
	return t.without(exceptions, func(name string) bool { return !strings.HasPrefix(name, folder+"/") })
}

// unitTestPackages returns the test packages outside test/. It omits the packages in kernelUnits, which need root privileges.
func (t tree) units() []string {
	return t.without([]string{kernelUnits}, func(name string) bool { return strings.HasPrefix(name, "test/") })
}

// without returns all test packages except those that are in one of the space-separated lists, or for which unwanted returns true.
func (t tree) without(lists []string, unwanted func(name string) bool) []string {
	listed := strings.Fields(strings.Join(lists, " "))
	return slices.DeleteFunc(slices.Clone(t.packages), func(name string) bool { return unwanted(name) || slices.Contains(listed, name) })
}
