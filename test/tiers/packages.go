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

// integrationTests matches the names of tests that stand in a package of the first tier, but run in the second. Such a test shares
// the fixtures of its package, and is either too slow for `make test` or needs more than that target installs.
const integrationTests = "_Integration$"

var declaresIntegrationTest = regexp.MustCompile(`(?m)^func Test\w+_Integration\(`)

// A tree lists the test packages of the repository by their folders, such as "test/e2e/policy".
type tree struct {
	packages             []string
	withIntegrationTests []string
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

// below returns the test packages in a folder, without those in the lists of exceptions.
func (t tree) below(folder string, exceptions ...string) []string {
	return t.without(exceptions, func(name string) bool { return !strings.HasPrefix(name, folder+"/") })
}

// units returns the test packages outside test/ that need no root.
func (t tree) units() []string {
	return t.without([]string{kernelUnits}, func(name string) bool { return strings.HasPrefix(name, "test/") })
}

func (t tree) without(lists []string, unwanted func(name string) bool) []string {
	listed := strings.Fields(strings.Join(lists, " "))
	return slices.DeleteFunc(slices.Clone(t.packages), func(name string) bool { return unwanted(name) || slices.Contains(listed, name) })
}
