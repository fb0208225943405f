package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

const modulePrefix = "headgate/"

// integrationSuffix ends the name of a test that shares the fixtures of a fast package, but is too slow for CI.
const integrationSuffix = "_Integration"

var testDeclaration = regexp.MustCompile(`(?m)^func (Test\w*|Fuzz\w*)\(\w+ \*testing\.[TF]\)`)

type testPackage struct {
	folder string   // such as "test/e2e/policy"
	tests  []string // the top-level tests and fuzz targets
	// usesKubernetes is true if the test binary contains Kubernetes' API types, which take minutes to compile for the race detector.
	usesKubernetes bool
}

func (p testPackage) integrationTests() []string {
	return slices.DeleteFunc(slices.Clone(p.tests), func(name string) bool { return !strings.HasSuffix(name, integrationSuffix) })
}

type testPackages []testPackage

// listedPackage holds fields that `go list -json` prints.
type listedPackage struct {
	ImportPath   string   `json:"ImportPath"`
	Dir          string   `json:"Dir"`
	Deps         []string `json:"Deps"`
	TestGoFiles  []string `json:"TestGoFiles"`
	XTestGoFiles []string `json:"XTestGoFiles"`
	TestImports  []string `json:"TestImports"`
	XTestImports []string `json:"XTestImports"`
}

func findTestPackages(ctx context.Context, root string) (testPackages, error) {
	listed, err := listPackages(ctx, root)
	if err != nil {
		return nil, fmt.Errorf("list the packages: %w", err)
	}
	dependencies := map[string][]string{}
	for _, p := range listed {
		dependencies[p.ImportPath] = p.Deps
	}
	isKubernetes := func(path string) bool {
		return strings.HasPrefix(path, "k8s.io/api/") || strings.HasPrefix(path, "k8s.io/client-go/")
	}
	bringsKubernetes := func(path string) bool {
		return isKubernetes(path) || slices.ContainsFunc(dependencies[path], isKubernetes)
	}

	var found testPackages
	for _, p := range listed {
		files := slices.Concat(p.TestGoFiles, p.XTestGoFiles)
		if len(files) == 0 {
			continue
		}
		tests, err := declaredTests(p.Dir, files)
		if err != nil {
			return nil, err
		}
		found = append(found, testPackage{
			folder:         strings.TrimPrefix(p.ImportPath, modulePrefix),
			tests:          tests,
			usesKubernetes: slices.ContainsFunc(slices.Concat([]string{p.ImportPath}, p.TestImports, p.XTestImports), bringsKubernetes),
		})
	}
	return found, nil
}

func listPackages(ctx context.Context, root string) ([]listedPackage, error) {
	goList := exec.CommandContext(ctx, "go", "list", "-e", "-json=ImportPath,Dir,Deps,TestGoFiles,XTestGoFiles,TestImports,XTestImports",
		"./...")
	goList.Dir = root
	goList.Stderr = os.Stderr
	out, err := goList.Output()
	if err != nil {
		return nil, err
	}
	var listed []listedPackage
	for decoder := json.NewDecoder(bytes.NewReader(out)); decoder.More(); {
		var p listedPackage
		if err := decoder.Decode(&p); err != nil {
			return nil, err
		}
		listed = append(listed, p)
	}
	return listed, nil
}

func declaredTests(dir string, files []string) ([]string, error) {
	var tests []string
	for _, name := range files {
		source, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			return nil, err
		}
		for _, match := range testDeclaration.FindAllSubmatch(source, -1) {
			tests = append(tests, string(match[1]))
		}
	}
	return tests, nil
}

func (t testPackages) where(keep func(testPackage) bool) testPackages {
	return slices.DeleteFunc(slices.Clone(t), func(p testPackage) bool { return !keep(p) })
}

func (t testPackages) below(folder string) testPackages {
	return t.where(func(p testPackage) bool { return strings.HasPrefix(p.folder, folder+"/") })
}

func (t testPackages) without(folders string) testPackages {
	unwanted := strings.Fields(folders)
	return t.where(func(p testPackage) bool { return !slices.Contains(unwanted, p.folder) })
}

// units returns the packages whose unit tests need no root.
func (t testPackages) units() testPackages {
	return t.without(kernelUnitTests).where(func(p testPackage) bool { return !strings.HasPrefix(p.folder, "test/") })
}

// fastJobs returns a job for each package, without its integration tests.
func (t testPackages) fastJobs() []job {
	var jobs []job
	for _, p := range t {
		jobs = append(jobs, job{pkg: p.folder, except: p.integrationTests()})
	}
	return jobs
}

// integrationJobs returns the jobs for the tests that fastJobs leaves out.
func (t testPackages) integrationJobs() []job {
	var jobs []job
	for _, p := range t {
		if tests := p.integrationTests(); len(tests) > 0 {
			jobs = append(jobs, job{pkg: p.folder, only: tests})
		}
	}
	return jobs
}
