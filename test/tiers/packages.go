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
type testPackages struct {
	packages             []string
	withIntegrationTests []string // the subset that has a test whose name ends in _Integration
}

func findTestPackages(ctx context.Context, root string) (testPackages, error) {
	const format = `{{.ImportPath}} {{join .TestGoFiles " "}} {{join .XTestGoFiles " "}}`
	goList := exec.CommandContext(ctx, "go", "list", "-e", "-find", "-f", format, "./...")
	goList.Dir = root
	goList.Stderr = os.Stderr
	out, err := goList.Output()
	if err != nil {
		return testPackages{}, fmt.Errorf("list the packages: %w", err)
	}
	var found testPackages
	for line := range strings.Lines(string(out)) {
		fields := strings.Fields(line)
		folder := strings.TrimPrefix(fields[0], "headgate/")
		testFiles := fields[1:]
		if len(testFiles) > 0 {
			found.packages = append(found.packages, folder)
		}
		for _, name := range testFiles {
			source, err := os.ReadFile(filepath.Join(root, folder, name))
			if err != nil {
				return testPackages{}, err
			}
			if declaresIntegrationTest.Match(source) {
				found.withIntegrationTests = append(found.withIntegrationTests, folder)
				break
			}
		}
	}
	return found, nil
}

// below returns the test packages below a folder, except the listed ones. Each exception is a space-separated list of packages. For
// example, below("test/e2e", "test/e2e/policy") returns all other packages in test/e2e.
func (t testPackages) below(folder string, exceptions ...string) []string {
	return t.without(exceptions, func(name string) bool { return !strings.HasPrefix(name, folder+"/") })
}

// unitTestPackages returns the test packages outside test/. It omits the packages in kernelUnitTests, which need root privileges.
func (t testPackages) unitTestPackages() []string {
	return t.without([]string{kernelUnitTests}, func(name string) bool { return strings.HasPrefix(name, "test/") })
}

// without returns all test packages except those that are in one of the space-separated lists, or for which unwanted returns true.
func (t testPackages) without(lists []string, unwanted func(name string) bool) []string {
	listed := strings.Fields(strings.Join(lists, " "))
	return slices.DeleteFunc(slices.Clone(t.packages), func(name string) bool { return unwanted(name) || slices.Contains(listed, name) })
}
