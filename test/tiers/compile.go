package main

import (
	"context"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"runtime"
	"slices"
)

// compileAll brings the test binaries of the jobs up to date. It returns the failure of each job that does not compile, by its name.
//
// Each go command loads and hashes all dependencies of its packages, which often takes longer than the tests do. So one command
// builds many packages. Only if it fails is each package built alone, to find out which one is broken.
func (r *runner) compileAll(ctx context.Context, jobs []job, binaries *binaries) map[string]result {
	failures := map[string]result{}
	for _, batch := range compileBatches(jobs) {
		if r.compileBatch(ctx, batch, binaries) == nil {
			continue
		}
		results := make([]result, len(batch))
		forEach(ctx, batch, runtime.NumCPU(), func(i int, j job) {
			results[i] = r.runCommand(j, r.compileCommand(ctx, binaries.of(j), j))
		})
		for _, res := range results {
			if res.failed() {
				failures[res.job.String()] = res
			}
		}
	}
	return failures
}

// compileBatches groups the test jobs that one go command can build: they need the same flags, and Go gives their binaries different
// names.
func compileBatches(jobs []job) [][]job {
	var batches [][]job
	for _, j := range jobs {
		if j.pkg == "" {
			continue
		}
		conflicts := func(other job) bool { return other.race != j.race || nameFromGo(other) == nameFromGo(j) }
		if i := slices.IndexFunc(batches, func(batch []job) bool { return !slices.ContainsFunc(batch, conflicts) }); i >= 0 {
			batches[i] = append(batches[i], j)
		} else {
			batches = append(batches, []job{j})
		}
	}
	return batches
}

// nameFromGo is the name that `go test -c` gives to a job's binary, such as "policy.test".
func nameFromGo(j job) string { return path.Base(j.pkg) + ".test" }

// compileBatch lends the binaries to Go under the names that Go expects, so that it links only the outdated ones.
func (r *runner) compileBatch(ctx context.Context, batch []job, binaries *binaries) error {
	folder, err := os.MkdirTemp(binaries.folder, "batch-")
	if err != nil {
		return err
	}
	for _, j := range batch {
		lent := filepath.Join(folder, nameFromGo(j))
		_ = os.Rename(binaries.of(j), lent) // Go links a missing binary
		defer func() { _ = os.Rename(lent, binaries.of(j)) }()
	}
	return r.compileCommand(ctx, folder+"/", batch...).Run()
}

func (r *runner) compileCommand(ctx context.Context, output string, batch ...job) *exec.Cmd {
	cmd := r.command(ctx, "go", "test", "-c", "-vet=off", "-ldflags=-s -w", "-o", output)
	if batch[0].race {
		cmd.Args = append(cmd.Args, "-race")
		cmd.Env = append(cmd.Env, "CGO_ENABLED=1")
	}
	for _, j := range batch {
		cmd.Args = append(cmd.Args, "./"+j.pkg)
	}
	return cmd
}
