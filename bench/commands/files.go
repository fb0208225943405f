package main

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"headgate/bench/stage"
)

func fileJobs() []fileJob {
	jobs := slices.Concat(repositories(), conversions())
	for _, s := range servedShapes() {
		for _, line := range []string{"lint site" + findings, "render --manifests site --out out"} {
			jobs = append(jobs, fileJob{shape: s, line: line, routesPerUnit: 1})
		}
	}
	return jobs
}

// measureFiles times the commands that need no daemon.
func measureFiles(ctx context.Context, s *stage.Stage, opts options, r *results) error {
	for i, job := range fileJobs() {
		name := job.name + "/" + nameOf(job.line)
		if !r.wants(name) || ctx.Err() != nil {
			continue
		}
		for _, routes := range job.sizesUpTo(opts.routes) {
			size := routes / job.routesPerUnit
			dir, err := s.Folder(fmt.Sprintf("files%d-%d", i, size))
			if err != nil {
				return err
			}
			if err := job.write(filepath.Join(dir, "site"), size); err != nil {
				return err
			}
			run := func() (time.Duration, error) { return runCommand(ctx, opts.headgate, dir, job.line) }
			r.sample(ctx, name, size, linearBudget, run)
		}
	}
	return nil
}
